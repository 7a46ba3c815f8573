package transfer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/backup"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/sleep"
)

// device is an export of a gateway that is opened again when its connection is lost. Calls that had no answer
// are repeated then.
type device struct {
	gateway  nbd.Client
	export   string
	patience time.Duration
	log      *slog.Logger

	mu   sync.Mutex
	open *nbd.Remote // nil: to be opened; guarded by mu
	told bool        // the log says that nobody answers; likewise
}

func (c *Cluster) open(export string) *device {
	return &device{gateway: c.Gateway, export: export, patience: c.Patience, log: c.Log}
}

const (
	minPause = 100 * time.Millisecond
	maxPause = 5 * time.Second
)

// do has a call made until it has an answer. It gives up when there was none for as long as patience.
func (d *device) do(ctx context.Context, call func(*nbd.Remote) error) error {
	began := time.Now()
	for pause := minPause; ; pause = min(2*pause, maxPause) {
		r, err := d.connected(ctx)
		if err == nil {
			err = call(r)
		}
		if !errors.Is(err, nbd.ErrShutdown) || ctx.Err() != nil {
			return err
		}
		if time.Since(began)+pause > d.patience {
			return fmt.Errorf("the gateway has not answered for %v: %w", d.patience, err)
		}
		if pause > time.Second {
			d.tell(err)
		}
		if err := sleep.For(ctx, pause); err != nil {
			return err
		}
	}
}

// tell says that nobody answers, once until somebody does.
func (d *device) tell(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.told {
		d.log.Warn("the gateway doesn't answer: trying again", "export", d.export, "error", err)
	}
	d.told = true
}

// connected returns a connection that lives, as far as is known.
func (d *device) connected(ctx context.Context) (*nbd.Remote, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.open != nil && d.open.Life().Err() != nil {
		d.open.Close(false)
		d.open = nil
	}
	if d.open == nil {
		r, err := d.gateway.Open(ctx, d.export)
		if err != nil {
			return nil, err
		}
		d.open, d.told = r, false
	}
	return d.open, nil
}

// close ends the use, after every call has returned. done says that the export is needed no more.
func (d *device) close(done bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.open != nil {
		d.open.Close(done)
	}
}

// extents returns where an export holds data.
func (d *device) extents(ctx context.Context, off, n int64) (ranges []backup.Range, err error) {
	for end := off + n; off < end; {
		var found []nbd.Extent
		err := d.do(ctx, func(r *nbd.Remote) (err error) {
			found, err = r.Extents(ctx, off, end-off)
			return err
		})
		if err != nil {
			return nil, err
		}
		for _, e := range found {
			if !e.Hole {
				ranges = join(ranges, off, e.Length)
			}
			off += e.Length
		}
	}
	return ranges, nil
}

// join appends a range, to the last one if that ends there.
func join(to []backup.Range, off, n int64) []backup.Range {
	if last := len(to) - 1; last >= 0 && to[last].Offset+to[last].Length == off {
		to[last].Length += n
		return to
	}
	return append(to, backup.Range{Offset: off, Length: n})
}

// snapshot is what is backed up.
type snapshot struct {
	*device
	cluster *Cluster
	volume  client.FileInfo
	uuid    string
}

func (s *snapshot) Read(ctx context.Context, off, n int64) (data []byte, err error) {
	err = s.do(ctx, func(r *nbd.Remote) (err error) { data, err = r.Read(ctx, off, n); return err })
	return data, err
}

// Knows asks about the first block.
func (s *snapshot) Knows(ctx context.Context, since string) (bool, error) {
	_, err := s.ask(ctx, since, 0, 4096)
	if errors.As(err, new(*client.Error)) { // the snapshot is gone, or of another family, or the servers can't tell
		return false, nil
	}
	return err == nil, err
}

func (s *snapshot) ask(ctx context.Context, since string, off, n int64) (client.ChangedRangesReply, error) {
	return get(ctx, s.cluster, s.cluster.API.GetChangedRanges, client.ChangedRangesRequest{
		User: s.cluster.User, UUID: s.uuid, Base: since, Offset: uint64(off), Length: uint64(n),
	})
}

func (s *snapshot) Changed(ctx context.Context, since string, off, n int64) (ranges []backup.Range, err error) {
	for end := off + n; ; {
		found, err := s.ask(ctx, since, off, end-off)
		if since == "" && unknown(err) { // servers or chunkservers are of an earlier version
			more, err := s.extents(ctx, off, end-off)
			return append(ranges, more...), err
		}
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

// Origins leaves out volumes of other users, and what is beyond them. Servers of an earlier version can't tell.
func (s *snapshot) Origins(ctx context.Context) (ids []string, err error) {
	found, err := get(ctx, s.cluster, s.cluster.API.GetFamily, client.FamilyRequest{User: s.cluster.User, File: s.volume.File})
	if unknown(err) {
		return nil, nil
	}
	for _, relative := range found.Family { // the farthest comes first, and clones behind the volume
		if relative.ID == s.volume.ID {
			break
		}
		ids = slices.Insert(ids, 0, relative.ID)
	}
	return ids, err
}

// target is a volume that gets the content of a backup.
type target struct{ *device }

func (t *target) WriteAt(ctx context.Context, p []byte, off int64) error {
	return t.do(ctx, func(r *nbd.Remote) error { return r.WriteAt(ctx, p, off) })
}

func (t *target) Written(ctx context.Context, off, n int64) ([]backup.Range, error) {
	return t.extents(ctx, off, n)
}
