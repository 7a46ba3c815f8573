package transfer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// snapshot implements backup.Source and backup.Clone.
type snapshot struct {
	*device
	cluster *Cluster
	volume  client.FileInfo
	uuid    string
	size    int64

	gapsMu sync.Mutex
	gaps   map[string]backup.Range // the last range that had no changes, by the snapshot that it was compared with
}

// openSnapshot returns s, which is a snapshot of v, as the source of a backup. It reads s by its UUID, so
// that renaming volumes neither breaks the backup nor gives it the data of another volume.
func (c *Cluster) openSnapshot(v client.FileInfo, s client.Snapshot) *snapshot {
	d := c.open("backup:" + s.UUID)
	return &snapshot{device: d, cluster: c, volume: v, uuid: s.UUID, size: int64(s.FileLength), gaps: make(map[string]backup.Range)}
}

func (s *snapshot) Read(ctx context.Context, off, n int64) (data []byte, err error) {
	if limit := s.cluster.readTimeout; limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, limit, fmt.Errorf("a read did not complete within %v: run localsnap doctor", limit))
		defer cancel()
	}
	err = s.do(ctx, func(r *nbd.Remote) (err error) { data, err = r.Read(ctx, off, n); return err })
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return data, err
}

// Knows probes the base snapshot by requesting the changes of the first block.
func (s *snapshot) Knows(ctx context.Context, since string) (bool, error) {
	_, err := s.ask(ctx, since, 0, 4096)
	if errors.As(err, new(*client.Error)) { // the snapshot is deleted or unrelated
		return false, nil
	}
	return err == nil, err
}

func (s *snapshot) ask(ctx context.Context, since string, off, n int64) (client.ChangedRangesReply, error) {
	return get(ctx, s.cluster, s.cluster.API.GetChangedRanges, client.ChangedRangesRequest{
		User: s.cluster.User, UUID: s.uuid, Base: since, Offset: uint64(off), Length: uint64(n),
	})
}

// Changed looks ahead to the next change whenever a range has none. It answers the following calls from
// that, so the number of requests depends on the data, and not on the size of the volume.
func (s *snapshot) Changed(ctx context.Context, since string, off, n int64) ([]backup.Range, error) {
	s.gapsMu.Lock()
	defer s.gapsMu.Unlock()
	if gap := s.gaps[since]; gap.Offset <= off && off+n <= gap.Offset+gap.Length {
		return nil, nil
	}
	ranges, err := s.listChanges(ctx, since, off, n)
	if err != nil || len(ranges) > 0 || off+n >= s.size {
		return ranges, err
	}
	next, err := s.nextChange(ctx, since, off+n)
	if err != nil {
		return nil, err
	}
	s.gaps[since] = backup.Range{Offset: off, Length: next - off}
	return nil, nil
}

// nextChange returns an offset up to which nothing has changed from off on.
func (s *snapshot) nextChange(ctx context.Context, since string, off int64) (int64, error) {
	found, err := s.ask(ctx, since, off, s.size-off)
	switch {
	case err != nil:
		return 0, err
	case len(found.Ranges) > 0:
		return int64(found.Ranges[0].Offset), nil
	case found.Next != 0:
		return int64(found.Next), nil
	}
	return s.size, nil
}

func (s *snapshot) listChanges(ctx context.Context, since string, off, n int64) (ranges []backup.Range, err error) {
	for end := off + n; ; {
		found, err := s.ask(ctx, since, off, end-off)
		if err != nil {
			return nil, err
		}
		for _, r := range found.Ranges {
			ranges = join(ranges, int64(r.Offset), int64(r.Length))
		}
		if found.Next == 0 {
			return ranges, nil
		}
		off = int64(found.Next)
	}
}

func (s *snapshot) Origins(ctx context.Context) (ids []string, err error) {
	origins, _, err := s.Relatives(ctx)
	for _, origin := range origins {
		ids = append(ids, origin.ID)
	}
	return ids, err
}

// Relatives stops at the first ancestor that belongs to another user.
func (s *snapshot) Relatives(ctx context.Context) (origins, siblings []backup.Relative, err error) {
	found, err := get(ctx, s.cluster, s.cluster.API.GetFamily, client.FamilyRequest{User: s.cluster.User, File: s.volume.File})

	// The family is ordered from the oldest ancestor, through the volume, to its clones.
	own := slices.IndexFunc(found.Family, func(r client.Relative) bool { return r.ID == s.volume.ID })
	for i := own; i > 0; i-- {
		origin := backup.Relative{ID: found.Family[i-1].ID, Time: time.Now()}
		if cloned := found.Family[i].Parent; cloned != nil {
			origin.Time = micros(cloned.Time)
		}
		origins = append(origins, origin)
	}
	if parent, wasClone := s.cluster.parents[s.volume.ID]; wasClone && len(origins) == 0 { // it was flattened during the run
		origins = append(origins, parent)
	}
	return origins, s.cluster.siblings[s.volume.ID], err
}
