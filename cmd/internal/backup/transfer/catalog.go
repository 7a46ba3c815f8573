package transfer

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/internal/paths"
)

// catalogFormat is the version of the catalogs that this program writes and reads. New fields that
// an older program may ignore do not change it.
const catalogFormat = 1

// catalog describes a directory of a cluster, as one user sees it. It is stored as JSON. It names no
// backups of volumes, so that pruning cannot outdate it: a restore takes each volume's latest.
type catalog struct {
	Format    int
	Cluster   string // UUID
	Directory string
	User      string // root for all users
	Time      time.Time

	Pools       entries[poolEntry]
	Quotas      entries[quotaEntry]
	Directories entries[directoryEntry] // including Directory and its ancestors; parents first
	Volumes     entries[volumeEntry]

	// Partial holds the owners whose entries may be missing, because they were too many or could not be listed.
	Partial entries[string] `json:",omitempty"`

	// Freed has the times at which names became free (former.go). Version 0.14.0 ignores it.
	Freed freedNames `json:",omitempty"`

	parts []*catalog // from which this one was merged
}

// entries is a list in a catalog. It rejects JSON such as [{},{},...], whose elements would take far more
// memory than their text.
type entries[E any] []E

const (
	// maxGrowth bounds the size of an entry in memory, relative to its text.
	maxGrowth = 8
	// ampleText is a length of text that suffices for an entry of any size. Each new field makes a volume's entry
	// larger in memory, and that must not invalidate stored catalogs.
	ampleText = len(`{"Path":"","ID":"","Owner":"","Pool":""}`)
)

func (list *entries[E]) UnmarshalJSON(text []byte) error {
	d := json.NewDecoder(bytes.NewReader(text))
	if start, err := d.Token(); start != json.Delim('[') {
		if start != nil {
			return fmt.Errorf("%.20q is not a list", text)
		}
		return err
	}

	size := int(reflect.TypeFor[E]().Size())
	minText := min(size/maxGrowth, ampleText)
	for d.More() {
		var e E
		if err := d.Decode(&e); err != nil {
			return err
		}
		*list = append(*list, e)
		if d.InputOffset() < int64(len(*list)*minText) {
			return fmt.Errorf("entry %d of a list is incomplete", len(*list))
		}
	}
	return nil
}

type poolEntry struct {
	Name     string
	Class    string
	Replicas int
}

type quotaEntry struct {
	User             string
	MaxSize, MaxUsed uint64 // bytes; 0 for no limit

	listed time.Time // see volumeEntry
}

type directoryEntry struct {
	Path, Owner string

	implied bool // by the path of a volume; Owner is that of the volume

	ownedAt     time.Time // see volumeEntry
	formerOwner string
}

type volumeEntry struct {
	Path, ID, Owner, Pool string

	StripeUnit  uint64  `json:",omitempty"`
	StripeCount uint64  `json:",omitempty"`
	ReadOnly    bool    `json:",omitempty"`
	Label       string  `json:",omitempty"`
	Group       string  `json:",omitempty"`
	Every       uint64  `json:",omitempty"` // interval of the schedule, in seconds
	Keep        string  `json:",omitempty"`
	At          string  `json:",omitempty"` // time of day of the schedule; version 0.12.0 restores the schedule without it
	IOPS        uint64  `json:",omitempty"`
	Bandwidth   uint64  `json:",omitempty"`
	Burst       uint64  `json:",omitempty"`
	BackupAge   *uint64 `json:",omitempty"` // see client.ExpectBackupRequest

	PersistentVolume *client.PersistentVolume `json:",omitempty"`

	// Source is the ID of the volume from whose backups this one was restored.
	Source string `json:",omitempty"`

	// Deleting means that the volume's deletion is deferred. Version 0.8.0 restores it as a live volume.
	Deleting bool `json:",omitempty"`

	Protected bool `json:",omitempty"`
	FromShare bool `json:",omitempty"` // it was cloned through a share

	// Parent is the ID of the volume that an unflattened clone reads from, and ParentTime is the Time
	// of one of its Bases. That is zero if the clone's snapshot is not saved.
	Parent     string    `json:",omitempty"`
	ParentTime time.Time `json:",omitzero"`

	// Bases are the snapshots that a restore recreates (bases.go), oldest first. Each has a backup with a standing pin.
	Bases entries[baseEntry] `json:",omitempty"`

	// Image is the newest image of an image volume, and one of the Bases (imagevolume.go). Version 0.9.0 restores
	// such a volume as an ordinary one.
	Image *baseEntry `json:",omitempty"`

	// Guests is the share of Image at the time of a backup, even if that is empty. Only a backup's settings have it.
	// It is separate from Shares, which version 0.10.0 would apply however old the backup is.
	Guests *shareEntry `json:",omitempty"`

	// Shares has the guests of the shared bases (shares.go).
	Shares entries[shareEntry] `json:",omitempty"`

	// Unshared has the times of the snapshots whose shares have ended, and of the backed-up images other than Image,
	// with the most recent end last.
	Unshared entries[time.Time] `json:",omitempty"`

	// Hidden has the times of the volume's hidden snapshots, whether they are bases or not.
	Hidden entries[time.Time] `json:",omitempty"`

	// Published has the first base that had each name, with the most recently used names last.
	Published entries[baseEntry] `json:",omitempty"`

	// UnreadSince is set if the run could not read back the volume's older backups. The next run's share begins at that
	// time, instead of at the Time of the catalog (readback.go).
	UnreadSince time.Time `json:",omitzero"`

	implied bool // by a backup; the settings are unknown

	listed      time.Time // the Time of the catalog that has this entry; set by mergeCatalogs
	imageChosen bool      // see chooseImage

	ownedAt     time.Time // the time of the catalog or backup that names Owner
	formerOwner string    // the purged user that root has replaced as Owner

	// Set by chainSiblings and chainFlattened.
	sibling string // ID of the previous clone in its chain
	rank    int    // position in that chain
}

type baseEntry struct {
	Name   string // empty for a hidden snapshot
	Time   time.Time
	System bool `json:",omitempty"` // hidden, or not created by a user
}

func (b baseEntry) hidden() bool { return b.Name == "" }

// String returns the name of the snapshot, or the time of a hidden one.
func (b baseEntry) String() string { return cmp.Or(b.Name, timeText(b.Time)) }

// scope identifies the catalog among those of its cluster.
func (c *catalog) scope() string { return c.User + "\n" + c.Directory }

// ids returns the IDs of the catalog's volumes.
func (c *catalog) ids() (ids []string) {
	for _, v := range c.Volumes {
		ids = append(ids, v.ID)
	}
	return ids
}

// covers reports whether the catalog would list an entry with this path and owner.
func (c *catalog) covers(path, owner string) bool {
	return paths.Within(path, c.Directory) && (c.User == root || c.User == owner) && !slices.Contains(c.Partial, owner)
}

// encode returns the JSON of a catalog or an entry, without the escapes for HTML that take six bytes each.
func encode(value any) ([]byte, error) {
	var text bytes.Buffer
	e := json.NewEncoder(&text)
	e.SetEscapeHTML(false)
	err := e.Encode(value)
	return text.Bytes(), err
}

// maxEntries is the size in bytes to which fit reduces the volumes and directories. It leaves 4 MiB of the
// repository's limit for the rest of a catalog.
const maxEntries = 60 << 20

// fit returns a catalog whose volumes and directories take at most limit bytes, and the owners whose
// entries it omits for that, largest first. No quota limits directories, so one user could otherwise
// keep the catalog of all users from being written.
func (c *catalog) fit(limit int) (fitted *catalog, omitted []string) {
	sizes, total := make(map[string]int), 0
	if len(c.Freed) > 0 { // it grows with each purge, and is never omitted
		text, _ := encode(c.Freed)
		total = len(text)
	}
	count := func(owner string, entry any) {
		text, _ := encode(entry) // write reports an error
		sizes[owner] += len(text)
		total += len(text)
	}
	for _, d := range c.Directories {
		count(d.Owner, d)
	}
	for _, v := range c.Volumes {
		count(v.Owner, v)
	}
	omits := make(map[string]bool)
	for _, owner := range slices.SortedFunc(maps.Keys(sizes), func(a, b string) int { return cmp.Or(sizes[b]-sizes[a], strings.Compare(a, b)) }) {
		if total > limit {
			omitted, omits[owner], total = append(omitted, owner), true, total-sizes[owner]
		}
	}
	fitted = new(*c)
	fitted.Directories = slices.DeleteFunc(slices.Clone(c.Directories), func(d directoryEntry) bool { return omits[d.Owner] })
	fitted.Volumes = slices.DeleteFunc(slices.Clone(c.Volumes), func(v volumeEntry) bool { return omits[v.Owner] })
	fitted.Partial = slices.Concat(c.Partial, omitted)
	return fitted, omitted
}

func (c *catalog) write(ctx context.Context, to *backup.Repository) error {
	content, err := encode(c)
	if err == nil {
		err = to.PutCatalog(ctx, c.Cluster, c.scope(), content)
	}
	if err != nil {
		return fmt.Errorf("write the catalog: %w", err)
	}
	return nil
}

func parseCatalog(content []byte, from *backup.Repository) (*catalog, error) {
	c := new(catalog)
	if err := json.Unmarshal(content, c); err != nil {
		return nil, fmt.Errorf("a catalog in %v %w: %w", from, backup.ErrDamaged, err)
	}
	if c.Format != catalogFormat {
		return nil, fmt.Errorf("a catalog in %v has format %d: use a newer version of localsnap", from, c.Format)
	}
	return c, nil
}

// readCatalogs returns the catalogs of a cluster, or all if cluster is empty, newest first.
func readCatalogs(ctx context.Context, from *backup.Repository, cluster string) ([]*catalog, error) {
	contents, err := from.Catalogs(ctx, cluster)
	if err != nil {
		return nil, fmt.Errorf("read the catalogs: %w", err)
	}
	all := make([]*catalog, len(contents))
	for i, content := range contents {
		if all[i], err = parseCatalog(content, from); err != nil {
			return nil, err
		}
	}
	slices.SortFunc(all, func(a, b *catalog) int { return b.Time.Compare(a.Time) })
	return all, nil
}

// mergeCatalogs combines the catalogs of one cluster, newest first. Where they overlap, the newer one
// decides what exists.
func mergeCatalogs(all []*catalog) *catalog {
	merged := &catalog{Cluster: all[0].Cluster, Time: all[0].Time, parts: all}
	seen := make(map[[2]string]bool)
	first := func(kind, key string) bool {
		had := seen[[2]string{kind, key}]
		seen[[2]string{kind, key}] = true
		return !had
	}
	for i, c := range all {
		outdated := func(path, owner string) bool {
			return slices.ContainsFunc(all[:i], func(newer *catalog) bool { return newer.covers(path, owner) })
		}
		merged.Partial = append(merged.Partial, c.Partial...)
		for _, p := range c.Pools {
			if first("pool", p.Name) {
				merged.Pools = append(merged.Pools, p)
			}
		}
		for _, q := range c.Quotas {
			if first("quota", q.User) {
				q.listed = c.Time
				merged.Quotas = append(merged.Quotas, q)
			}
		}
		for _, d := range c.Directories {
			if !outdated(d.Path, d.Owner) && first("path", d.Path) {
				d.ownedAt = c.Time
				merged.Directories = append(merged.Directories, d)
			}
		}
		for _, v := range c.Volumes {
			if !outdated(v.Path, v.Owner) && first("id", v.ID) && first("path", v.Path) {
				v.listed, v.ownedAt = c.Time, c.Time
				merged.Volumes = append(merged.Volumes, v)
			}
		}
	}
	slices.SortFunc(merged.Directories, func(a, b directoryEntry) int { return strings.Compare(a.Path, b.Path) })
	slices.SortFunc(merged.Volumes, func(a, b volumeEntry) int { return strings.Compare(a.Path, b.Path) })
	return merged
}

// chooseCatalog returns the merged catalog of the cluster to restore. Without job.From, there must be exactly
// one candidate.
func (job *clusterRestore) chooseCatalog(ctx context.Context) (*catalog, error) {
	from, cluster := job.from, job.From
	all, err := readCatalogs(ctx, from, cluster)
	if errors.Is(err, backup.ErrDamaged) {
		err = fmt.Errorf("%w; if that catalog is of another cluster, select one with --from. Otherwise remove the file, or restore the volumes one by one", err)
	}
	if err != nil {
		return nil, err
	}
	byCluster := make(map[string][]*catalog)
	for _, c := range all {
		byCluster[c.Cluster] = append(byCluster[c.Cluster], c)
	}
	candidates, err := job.candidates(ctx, byCluster)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, c := range candidates {
		names = append(names, fmt.Sprintf("%s (%s, backed up at %s)", c.Cluster, english.Plural(len(c.Volumes), "volume", ""), timeText(c.Time)))
	}
	switch {
	case len(candidates) == 1:
		return candidates[0], nil
	case len(candidates) > 1:
		return nil, fmt.Errorf("%v has catalogs of several clusters: select one with --from: %s", from, strings.Join(names, ", "))
	case job.Follow && byCluster[job.cluster] != nil:
		return nil, fmt.Errorf("%v has no catalog to follow except this cluster's own: check --servers", from)
	case cluster != "":
		return nil, fmt.Errorf("%v has no catalog of cluster %s", from, cluster)
	}
	return nil, fmt.Errorf("%v has no catalog with volumes, which localsnap backup create --all writes: restore the volumes one by one", from)
}

// candidates returns the merged catalogs of the clusters that have something to restore. A cluster that has
// deleted all its volumes counts for a restore to an earlier time, or if there is no other cluster.
func (job *clusterRestore) candidates(ctx context.Context, byCluster map[string][]*catalog) (found []*catalog, err error) {
	var empty []*catalog
	for _, id := range slices.Sorted(maps.Keys(byCluster)) {
		switch c := mergeCatalogs(byCluster[id]); {
		case job.Follow && id == job.cluster:
		case len(c.Volumes)+len(c.Partial) > 0 || job.From != "":
			found = append(found, c)
		default:
			empty = append(empty, c)
		}
	}
	emptyCounts := job.rewinds() || len(found) == 0
	if len(empty) == 0 || !emptyCounts {
		return found, nil
	}

	volumes, _, err := job.from.Others(ctx, nil)
	for _, c := range empty {
		if slices.ContainsFunc(volumes, func(v backup.Other) bool { return v.Latest.Cluster == c.Cluster }) {
			found = append(found, c)
		}
	}
	return found, err
}

// maxDepth is the length of the longest chain of clones.
const maxDepth = 64

// generations divides the volumes into stages, so that each clone comes in a later one than its parent.
func (c *catalog) generations() (all [][]volumeEntry) {
	parents := make(map[string]string)
	for _, v := range c.Volumes {
		parents[v.ID] = v.Parent
	}
	for _, v := range c.Volumes {
		depth := 0
		for id := v.Parent; id != "" && depth < maxDepth; id = parents[id] { // bounded, because the catalog is untrusted
			depth++
		}
		for len(all) <= depth {
			all = append(all, nil)
		}
		all[depth] = append(all[depth], v)
	}
	return all
}
