package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"
	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/internal/phrase"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// root is the user that may access the objects of all users.
	root = "root"
	// defaultPool is the pool that every cluster has.
	defaultPool = "default"
	// volumesAtOnce is the number of volumes that are backed up or restored concurrently.
	volumesAtOnce = 4
)

// Result is the outcome for one volume of an operation on many.
type Result struct {
	Volume  string
	Outcome Outcome
	Time    time.Time `json:",omitzero"`  // of the backup that was made, or that the volume holds
	Note    string    `json:",omitempty"` // for Failed, the error
	Lags    bool      `json:",omitempty"` // the volume has newer backups, which are not part of a complete set of its group

	// LacksShares means that the restore has not added the shares that Note lists. See [RestoreAllOptions.Shares].
	LacksShares bool `json:",omitempty"`

	// SourceDeleted means that the volume is on standby, and that a failover leaves it there. See [FailoverOptions.IncludeDeleted].
	SourceDeleted bool `json:",omitempty"`
}

// Outcome summarizes what happened to a volume.
type Outcome string

const (
	BackedUp  Outcome = "backed up"
	Restored  Outcome = "restored"
	Updated   Outcome = "updated"
	Unchanged Outcome = "unchanged"
	Activated Outcome = "activated"
	Skipped   Outcome = "skipped"
	Failed    Outcome = "failed"
)

// Notes of results.
const (
	disposableNote = "disposable clone"
	deletingNote   = "deleted, and kept only for its snapshots and clones"
)

// Summary counts the outcomes, as in "3 backed up, 1 skipped, 2 skipped as disposable".
func Summary(results []Result) string {
	var outcomes []Outcome
	counts := make(map[Outcome]int)
	for _, r := range results {
		if r.Note == disposableNote {
			r.Outcome += " as disposable"
		}
		counts[r.Outcome]++
		if counts[r.Outcome] == 1 {
			outcomes = append(outcomes, r.Outcome)
		}
	}
	parts := make([]string, len(outcomes))
	for i, o := range outcomes {
		parts[i] = fmt.Sprintf("%d %s", counts[o], o)
	}
	return cmp.Or(strings.Join(parts, ", "), "no volumes")
}

// action matches the name of an API action, such as CreateStandby, in the text of an error.
var action = regexp.MustCompile(`(^|: )[A-Z][a-z]+([A-Z][a-z]+)+: `)

// results collects the outcomes of an operation. It is safe for concurrent use.
type results struct {
	mu  sync.Mutex
	all []Result
}

// add records r, or a failure of its volume if err is set.
func (s *results) add(r Result, err error) {
	if err != nil {
		r = Result{Volume: r.Volume, Outcome: Failed, Note: action.ReplaceAllString(err.Error(), "$1")}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = append(s.all, r)
}

// unlisted records the failure to list a directory.
func (s *results) unlisted(dir string, err error) {
	s.add(Result{Volume: dir}, fmt.Errorf("cannot list this directory: %w", err))
}

// end returns the results by path, and err together with an error for the volumes that failed.
func (s *results) end(err error) ([]Result, error) {
	slices.SortStableFunc(s.all, func(a, b Result) int { return strings.Compare(a.Volume, b.Volume) })
	if failed := slices.DeleteFunc(slices.Clone(s.all), func(r Result) bool { return r.Outcome != Failed }); len(failed) > 0 {
		err = errors.Join(err, fmt.Errorf("%d of %s failed; the first is %s: %s", len(failed), english.Plural(len(s.all), "volume", ""), failed[0].Volume, failed[0].Note))
	}
	return s.all, err
}

// stopsAll reports whether err would fail every other volume too.
func stopsAll(ctx context.Context, err error) bool {
	return err != nil && (ctx.Err() != nil || errors.Is(err, errWrongGateway) || errors.Is(err, errNoGateway))
}

// each calls do for the volumes of one stage after another, and stops at the first error.
func each(ctx context.Context, stages [][]volumeEntry, do func(context.Context, volumeEntry) error) error {
	for _, volumes := range stages {
		group, inner := errgroup.WithContext(ctx)
		group.SetLimit(volumesAtOnce)
		for _, v := range volumes {
			group.Go(func() error {
				if inner.Err() != nil {
					return nil
				}
				return do(inner, v)
			})
		}
		if err := cmp.Or(group.Wait(), ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

// identity is what a cluster reports about itself and the caller.
type identity struct {
	cluster string // UUID
	format  uint64 // of the metadata

	mayAdminister bool
	admin         bool // the caller may administer the cluster, and acts as root

	unaccepted bool // see client.CallerReply
}

func (c *Cluster) identify(ctx context.Context) (identity, error) {
	who, err := get(ctx, c, c.API.GetCaller, client.CallerRequest{})
	mayAdminister := who.Admin || who.User == ""
	return identity{cluster: who.Cluster, format: who.Format, mayAdminister: mayAdminister, admin: mayAdminister && c.User == root, unaccepted: who.Unaccepted}, err
}

// ErrUnaccepted means that the cluster's metadata may be older than the repository's catalog.
var ErrUnaccepted = errors.New("the cluster's metadata was restored and may be outdated, so no backup may describe it yet: " +
	"an administrator must first accept the restore with localsnap cluster accept-access")

// CheckAccepted returns [ErrUnaccepted] while a restore of the metadata waits for its acceptance.
func (c *Cluster) CheckAccepted(ctx context.Context) error {
	who, err := c.identify(ctx)
	if who.unaccepted {
		return ErrUnaccepted
	}
	return err
}

// checkReplicas fails if the cluster was restored from metadata and has found no replica at all. Its
// volumes then look ready, but all I/O blocks. Only administrators are told.
func (c *Cluster) checkReplicas(ctx context.Context) error {
	found, err := get(ctx, c, c.API.ListPools, client.ListPoolsRequest{})
	hasReplicas := func(p client.Pool) bool { return p.Waiting == 0 || p.Waiting < p.Copysets }
	if err != nil || slices.ContainsFunc(found.Pools, hasReplicas) {
		return err
	}
	return errors.New("the cluster was restored from its metadata and has found no replicas, so it can neither read nor store data: run localsnap doctor")
}

// walk returns the volumes and directories below dir, except the recycle bin, parents first. If the
// server rejects the listing of a subdirectory, walk reports that to unlisted and continues.
func (c *Cluster) walk(ctx context.Context, dir string, unlisted func(dir string, err error)) (all []client.FileInfo, err error) {
	for f, err := range client.Walk(dir, func(at string, p client.Page) ([]client.FileInfo, error) {
		found, err := get(ctx, c, c.API.ListFile, client.ListFileRequest{User: c.User, Dir: at, Page: p})
		if at != dir && isUnlistable(err) {
			unlisted(at, err)
			return nil, &client.Error{Code: client.NotExist} // which makes Walk skip it
		}
		return found.FileInfos, err
	}) {
		if err != nil {
			return nil, err
		}
		if f.File != client.RecycleBin {
			all = append(all, f)
		}
	}
	return all, nil
}

// isUnlistable reports whether a running server has rejected the listing of a directory that exists.
func isUnlistable(err error) bool {
	_, rejected := errors.AsType[*client.Error](err)
	return rejected && !client.Refused(err, client.NotExist) && !client.Refused(err, client.Stopped)
}

// maxWalks bounds the listings of walkUntilStable, because a busy cluster may never be stable.
const maxWalks = 3

// walkUntilStable is walk for a caller that must miss no volume. One listing can: a volume may move from
// a directory that has not been listed yet to one that has. So it repeats the listing until two in a row
// have the same volumes. If they never do, it adds the volumes that only an earlier listing has.
func (c *Cluster) walkUntilStable(ctx context.Context, dir string, unlisted func(dir string, err error)) ([]client.FileInfo, error) {
	var earlier, last []client.FileInfo
	for i := range maxWalks {
		files, err := c.walk(ctx, dir, unlisted)
		if err != nil {
			return nil, err
		}
		if i > 0 && slices.EqualFunc(files, last, func(a, b client.FileInfo) bool { return a.ID == b.ID }) {
			return files, nil
		}
		earlier, last = append(earlier, last...), files
	}
	ids, taken := make(map[string]bool), make(map[string]bool)
	var all []client.FileInfo
	for _, f := range slices.Concat(last, earlier) {
		if !taken[f.File] && (f.Type != client.Volume || !ids[f.ID]) {
			ids[f.ID], taken[f.File] = true, true
			all = append(all, f)
		}
	}
	return all, nil
}

// stateOf returns the state of a restored volume, or "" for another.
func stateOf(f client.FileInfo) client.RestoreState {
	if f.Restored == nil {
		return ""
	}
	return f.Restored.State
}

func poolOf(f client.FileInfo) string { return cmp.Or(f.Poolset, defaultPool) }

// lastTime is the latest time that JSON can represent.
var lastTime = time.Date(9999, 12, 31, 0, 0, 0, 0, time.UTC)

// micros converts a time of the API. A user can give the snapshot of an update any time, so it is capped.
func micros(t uint64) time.Time {
	return time.UnixMicro(int64(min(t, uint64(lastTime.UnixMicro())))).UTC()
}

// timeText formats the time of a backup.
func timeText(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// maxPath is the API's limit for a path, in bytes.
const maxPath = 4096

// beside returns the path of name in the directory of volume or, if that is too long, in the root directory.
func beside(volume, name string) string {
	if p := path.Join(path.Dir(volume), name); len(p) <= maxPath {
		return p
	}
	return "/" + name
}

// whileOccupied repeats do, for up to c.Patience, while a gateway has not yet closed the volume.
func (c *Cluster) whileOccupied(ctx context.Context, do func() error) error {
	began := time.Now()
	delays := sleep.Backoff{Min: 10 * time.Millisecond, Max: maxPause}
	for {
		err := do()
		if !client.Refused(err, client.Occupied) || time.Since(began) > c.Patience {
			return err
		}
		if err := sleep.For(ctx, delays.Next()); err != nil {
			return err
		}
	}
}

// errWrongGateway means that the gateway does not serve the cluster of the metadata servers.
var errWrongGateway = errors.New("belongs to another cluster than the metadata servers")

// checkGateway verifies that the gateway knows a reservation. Unlike a path, that cannot exist in
// another cluster as well.
func (c *Cluster) checkGateway(ctx context.Context, d *device, r client.Reservation) error {
	err := d.do(ctx, func(*nbd.Remote) error { return nil })
	if !errors.Is(err, nbd.ErrUnknownExport) {
		return err
	}
	if _, ended := get(ctx, c, c.API.GetReservations, client.ReservationsRequest{User: c.User, UUID: r.UUID}); ended != nil {
		return ended
	}
	return fmt.Errorf("the gateway at %s %w: name one of theirs with --gateway", c.Gateway.Address, errWrongGateway)
}

// checkGatewayOf is checkGateway with a brief reservation of a snapshot. If the process is killed
// meanwhile, the next call with the same key ends that reservation.
func (c *Cluster) checkGatewayOf(ctx context.Context, s client.Snapshot, key string) error {
	_, err := c.probeGateway(ctx, s, key, gatewayCheck)
	return err
}

// gatewayCheck is the purpose of the reservation of checkGatewayOf.
const gatewayCheck = "a check of the gateway"

// checkGatewayAndClock is like checkGatewayOf, and also returns the present time by the leader's clock, which dates
// the reservation.
func (c *Cluster) checkGatewayAndClock(ctx context.Context, s client.Snapshot, key string) (time.Time, error) {
	const attempts = 3
	unique := gatewayCheck + " at " + time.Now().UTC().Format(time.RFC3339Nano)
	for range attempts {
		r, err := c.probeGateway(ctx, s, key, unique)
		leftover := r.Purpose != unique // of a killed process, so its time is old
		if err != nil || !leftover {
			return micros(r.Time), err
		}
	}
	return time.Time{}, fmt.Errorf("other backups on this machine keep reserving %s@%s: repeat the backup", s.File, s.Name)
}

// probeGateway reserves a snapshot, checks that the gateway knows the reservation, and ends it.
func (c *Cluster) probeGateway(ctx context.Context, s client.Snapshot, key, why string) (r client.Reservation, err error) {
	machine, err := os.Hostname()
	if err != nil {
		return r, err
	}
	r, err = get(ctx, c, c.API.CreateReservation, client.CreateReservationRequest{
		User: c.User, File: s.File, Name: s.Name, Machine: machine, Device: phrase.BackupDevice + key, Purpose: why,
	})
	if err != nil {
		return r, err
	}

	d := c.open(r.Export())
	err = c.checkGateway(ctx, d, r)
	d.close(true)
	return r, errors.Join(err, c.unreserve(ctx, r))
}

// unreserve ends a reservation. It retries for up to c.Patience, but only for cleanupTime once ctx is canceled.
func (c *Cluster) unreserve(ctx context.Context, r client.Reservation) error {
	ctx, cancel := sleep.WithGracePeriod(ctx, func() {}, cleanupTime)
	defer cancel()
	return send(ctx, c, c.API.DeleteReservation, client.DeleteReservationRequest{User: c.User, UUID: r.UUID})
}
