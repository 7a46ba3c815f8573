package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

// Backup describes a copy of a volume at one point in time. Its exported fields are the JSON keys
// of the manifest.
type Backup struct {
	Volume   string    // path of the volume at that time
	ID       string    // ID of the volume, which a rename does not change
	User     string    // owner of the volume
	Size     uint64    // of the volume, in bytes
	Time     time.Time // when the volume had this content, by the metadata leader's clock
	Snapshot string    // UUID of the snapshot
	Sent     uint64    // bytes uploaded for this backup

	// ImageTime is set if the backup took no snapshot, and read the newest image of an image volume instead. It is the
	// time of that image (imagebase.go). Versions before 0.11.0 stored that time in Time.
	ImageTime time.Time `json:",omitzero"`

	Encrypted bool `json:",omitempty"` // the volume's clients encrypt it; unrelated to the repository's key

	// Group is the name of the volume's group, and Members are the IDs of all volumes that were
	// snapshotted with it, including its own. Members is empty for a volume that was backed up alone. See set.go.
	Group   string   `json:",omitempty"`
	Members []string `json:",omitempty"`

	// Cluster is the UUID of the volume's cluster. If the volume is a standby volume that was put into
	// service, Source is the ID of the volume that it followed, and SourceTime is the Time of the last
	// backup that it applied. Earlier versions did not record these fields.
	Cluster    string    `json:",omitempty"`
	Source     string    `json:",omitempty"`
	SourceTime time.Time `json:",omitzero"`

	// Pool is the pool of the volume at that time. Versions before 0.6.0 did not record it.
	Pool string `json:",omitempty"`

	// Job is the name of the backup job that made the backup, if one did.
	Job string `json:",omitempty"`

	// Settings describes the volume at that time, in a form that package transfer defines. Versions before
	// 0.8.0 did not record it.
	Settings []byte `json:",omitempty"`

	// Healed is the Time of the volume's last backup that found wrong blocks in its predecessor.
	// List and Find mark the backups before that as Doubtful.
	Healed   time.Time `json:",omitzero"`
	Doubtful bool      `json:"-"`

	// Checked is the start of the run that made the backup. The next backup's share of the pieces begins there (share.go),
	// or at Time if Checked is zero. Versions before 0.14.0 did not record it.
	Checked time.Time `json:",omitzero"`

	lists  map[int]list // by region
	avoids string       // digest of damage records whose pieces the backup does not reference

	// See base.go.
	kind     kind
	catalog  string    // object name of the catalog for which a base was saved
	promoted time.Time // when an explicit backup made it ordinary, by the backend's clock
}

// manifestHeader is the first line of a manifest, in JSON.
type manifestHeader struct {
	Backup
	Avoids  string `json:",omitempty"`
	Kind    kind   `json:",omitempty"`
	Catalog string `json:",omitempty"`
}

// list references the block list of a region.
type list struct {
	name   string
	blocks int // number of nonzero blocks
}

// Data returns the total size of the backup's nonzero blocks.
func (b Backup) Data() (bytes uint64) {
	for _, l := range b.lists {
		bytes += uint64(l.blocks) * blockSize
	}
	return bytes
}

const (
	// displayLayout formats the time of a backup for users.
	displayLayout = "2006-01-02T15:04:05"
	// objectLayout formats it for an object name. It avoids colons and capitals, which some file
	// systems do not preserve.
	objectLayout = "2006-01-02t15-04-05.000000z"
)

// String returns VOLUME@TIME, the name that [Repository.Find] accepts.
func (b Backup) String() string { return b.Volume + "@" + b.Time.UTC().Format(displayLayout) + "Z" }

// folderLength is the number of hexadecimal digits in the name of a volume's folder.
const folderLength = 16

// folder returns the name of the folder that holds a volume's manifests.
func (r *Repository) folder(id string) string {
	return r.key.name([]byte("volume " + id))[:folderLength]
}

// object returns the name of b's manifest under top, which is backups or unfinished.
func (r *Repository) object(top string, b Backup) string {
	return path.Join(top, r.folder(b.ID), b.Time.UTC().Format(objectLayout))
}

func formatManifest(b Backup) ([]byte, error) {
	text, err := json.Marshal(manifestHeader{b, b.avoids, b.kind, b.catalog})
	if err != nil {
		return nil, err
	}
	if len(exactPrefix)+len(text) > maxHeader && b.Settings != nil { // no version could read the manifest
		b.Settings = nil
		return formatManifest(b)
	}
	if needsFormat2(b.Size) {
		text = append([]byte(exactPrefix), text...)
	}
	for _, region := range slices.Sorted(maps.Keys(b.lists)) {
		l := b.lists[region]
		text = fmt.Appendf(append(text, '\n'), "%d %s %d", region, l.name, l.blocks)
	}
	return append(text, '\n'), nil
}

// maxVolume exceeds the size of any volume, and keeps offsets from overflowing.
const maxVolume = 1 << 60

func parseManifest(text []byte) (b Backup, err error) {
	first, rest, _ := bytes.Cut(text, []byte{'\n'})
	if len(first) > maxHeader {
		return b, fmt.Errorf("its first line has %d bytes", len(first))
	}
	var header manifestHeader
	if err := json.Unmarshal(bytes.TrimPrefix(first, []byte(exactPrefix)), &header); err != nil {
		return b, err
	}
	if header.Size > maxVolume {
		return b, fmt.Errorf("its volume has %d bytes", header.Size)
	}
	b = header.Backup
	b.lists, b.avoids = make(map[int]list), header.Avoids
	b.kind, b.catalog = header.Kind, header.Catalog
	if len(b.Members) > 0 { // no version has saved a base in a set
		b.kind = ordinaryKind
	}
	for line := range bytes.Lines(rest) {
		if len(line) > maxLine {
			return b, fmt.Errorf("%w: %.100q", errList, line[:maxLine])
		}
		var region int
		var l list
		_, err := fmt.Sscanf(string(line), "%d %s %d\n", &region, &l.name, &l.blocks)
		if err != nil || !isName(l.name) || region < 0 || uint64(region) >= (b.Size+regionSize-1)/regionSize || l.blocks < 1 || l.blocks > regionBlocks {
			return b, fmt.Errorf("%w: %.100q", errList, line)
		}
		b.lists[region] = l
	}
	return b, nil
}

// load reads a manifest, and applies its promotion. Its errors are those of getConfirmed.
func (r *Repository) load(ctx context.Context, object string) (Backup, error) {
	text, err := r.getConfirmed(ctx, object)
	if err != nil {
		return Backup{}, err
	}
	b, err := parseManifest(text)
	if err == nil && !strings.HasSuffix(object, r.object("", b)) {
		err = errors.New("it contains the manifest of another backup")
	}
	if err != nil {
		return Backup{}, fmt.Errorf("%s %w: %w", object, ErrDamaged, err)
	}
	return r.withPromotion(ctx, b)
}

// inParallel calls do for each element with bounded concurrency, and stops at the first error.
func inParallel[E any](ctx context.Context, all []E, do func(context.Context, E) error) error {
	group, inner := errgroup.WithContext(ctx)
	group.SetLimit(2 * maxPieces)
	for _, e := range all {
		if inner.Err() != nil {
			break
		}
		group.Go(func() error { return do(inner, e) })
	}
	return cmp.Or(group.Wait(), ctx.Err())
}

// eachInSlot calls do for the numbers below n, concurrently, each in one of the repository's slots.
func (r *Repository) eachInSlot(ctx context.Context, n int, do func(ctx context.Context, i int) error) error {
	group, inner := errgroup.WithContext(ctx)
	for i := range n {
		select {
		case r.slots <- struct{}{}:
		case <-inner.Done():
			return errors.Join(group.Wait(), ctx.Err())
		}
		group.Go(func() error {
			defer func() { <-r.slots }()
			return do(inner, i)
		})
	}
	return group.Wait()
}
