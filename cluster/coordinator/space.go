package coordinator

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/internal/usage"
	"github.com/localsnap/localsnap/fsm"
)

const (
	// spacePeriod is the interval between polls for changed volumes.
	spacePeriod = 2 * time.Second
	// spacePauseFactor is the pause after each measurement, as a multiple of its duration.
	spacePauseFactor = 2
	// A request starts a measurement only after a rest of spaceRestFactor times the duration of the last one, and of at
	// least minSpaceRest. So requests cannot keep the leader or the chunkservers busy.
	spaceRestFactor = 20
	minSpaceRest    = 50 * time.Millisecond
	// spacePatience is how long a request waits for that measurement.
	spacePatience = 250 * time.Millisecond
	// recordPeriod is the interval at which the usage of users with a space quota is recorded.
	recordPeriod = 10 * time.Second
	// maxMeasured is the maximum number of volumes per measurement.
	maxMeasured = 256
	// volumesPerScan is the number of volumes that one view of the state lists at the start of a measurement of all.
	volumesPerScan = 1024
)

// spaces measures the volumes that package usage selects, so that queries of space need no query of their own.
type spaces struct {
	*term
	chunkservers *chunkservers
	wanted       chan struct{} // full if a request waits for the next measurement

	mu        sync.Mutex
	ledger    *usage.Ledger
	measuring bool
	restedAt  time.Time     // from then on, a request may start a measurement
	measured  chan struct{} // closed, and replaced, when a measurement ends

	// Owned by measure.
	recorded []fsm.Growth                // as in the metadata
	online   map[chunk.CopysetRange]bool // ranges that the sources cover
	sources  map[chunk.ChunkserverID]*source
	families map[chunk.VolumeID]bool // roots that have clones, which may share files with them
	loaded   bool                    // the growth was read from the metadata
	hurries  bool                    // more volumes wait for their measurement
	tracked  time.Time               // when the growth was last recorded
	noted    time.Time               // when the users' usage was last recorded
}

// source is a chunkserver that is queried for some copysets.
type source struct {
	conn     *wire.Conn
	copysets []chunk.CopysetID
	as       uint64 // see wire.Space.Since
}

func newSpaces(t *term, cs *chunkservers) *spaces {
	return &spaces{
		term: t, chunkservers: cs, ledger: usage.New(time.Now()), families: make(map[chunk.VolumeID]bool),
		wanted: make(chan struct{}, 1), measured: make(chan struct{}),
	}
}

// RefreshSpace measures the volumes that have changed, so that Space includes the writes before the call. It returns
// without that if the leader is measuring or has just done so, and if the measurement is slow.
func (c *Coordinator) RefreshSpace(ctx context.Context) {
	l, err := c.current()
	if err != nil {
		return
	}
	measured, started := l.spaces.request()
	if !started {
		return
	}

	select {
	case <-measured:
	case <-time.After(spacePatience):
	case <-ctx.Done():
	}
}

// request starts a measurement if the rest after the last one is over. Concurrent requests share it.
func (s *spaces) request() (measured <-chan struct{}, started bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.measuring || time.Now().Before(s.restedAt) {
		return nil, false
	}

	signal(s.wanted)
	return s.measured, true
}

// beginMeasuring makes the measurement that begins serve all requests so far. The caller must call end.
func (s *spaces) beginMeasuring() (end func()) {
	began := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.measuring = true
	select {
	case <-s.wanted:
	default:
	}

	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.measuring = false
		s.restedAt = time.Now().Add(max(minSpaceRest, spaceRestFactor*time.Since(began)))
		close(s.measured)
		s.measured = make(chan struct{})
	}
}

// Space returns the lifetimes of a volume's blocks and the age of that result. known is false until
// the volume has been measured.
func (c *Coordinator) Space(id chunk.VolumeID) (lives space.Lives, age time.Duration, known bool) {
	l, err := c.current()
	if err != nil {
		return nil, 0, false
	}
	s := l.spaces
	s.mu.Lock()
	defer s.mu.Unlock()
	lives, correctAt := s.ledger.Lives(id)
	return lives, time.Since(correctAt), !correctAt.IsZero()
}

// Taken returns the bytes used by each user's volumes, counting one replica. Blocks in shared files
// are divided among the volumes that share them. known is false until all volumes have been
// measured.
func (c *Coordinator) Taken() (by map[string]uint64, known bool) {
	l, err := c.current()
	if err != nil {
		return nil, false
	}
	return l.spaces.byUser()
}

func (s *spaces) byUser() (by map[string]uint64, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ledger.ByUser()
}

// TakenByRange returns the bytes used in each range of copysets, counting one replica. It omits a
// range until all its volumes have been measured. known is false until that is true of all ranges
// that are available.
func (c *Coordinator) TakenByRange() (by map[chunk.CopysetRange]uint64, known bool) {
	l, err := c.current()
	if err != nil {
		return nil, false
	}
	return l.spaces.byRange()
}

func (s *spaces) byRange() (by map[chunk.CopysetRange]uint64, known bool) {
	s.chunkservers.mu.Lock()
	ranges := s.chunkservers.fleet.Ranges()
	s.chunkservers.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ledger.ByRange(ranges)
}

// weighRanges passes the bytes of each range to the placement of replicas.
func (s *spaces) weighRanges() {
	by, _ := s.byRange()
	s.chunkservers.mu.Lock()
	defer s.chunkservers.mu.Unlock()
	s.chunkservers.fleet.Measure(by)
}

// measure measures one batch of volumes. It records the growth and the users' usage when those are due.
func (s *spaces) measure(ctx context.Context) error {
	defer s.beginMeasuring()()

	s.hurries = false
	if !s.loaded {
		if err := s.loadGrowth(); err != nil {
			return err
		}
		s.loaded = true
	}

	began := time.Now()
	more, err := s.measureSome(ctx)
	if err == nil && time.Since(s.tracked) >= spacePeriod {
		s.tracked = began
		err = s.recordGrowth(ctx)
	}
	if err == nil && time.Since(s.noted) > recordPeriod {
		s.noted = began
		s.weighRanges()
		err = s.recordUsage(ctx)
	}

	s.hurries = more && err == nil
	return err
}

// pause returns the pause after measure.
func (s *spaces) pause(took time.Duration) time.Duration {
	if !s.hurries {
		return spacePeriod
	}
	if _, known := s.byUser(); !known { // the quotas wait for a new leader's first measurement of all volumes
		return min(spacePeriod, took/2)
	}
	return min(spacePeriod, spacePauseFactor*took)
}

// recordUsage records a user's usage in the metadata if it has changed by more than 1% of the user's
// space quota, or has crossed the quota.
func (s *spaces) recordUsage(ctx context.Context) error {
	by, known := s.byUser()
	if !known {
		return nil
	}
	var note fsm.NoteSpace
	err := s.node.ReadLocal(func(state *fsm.State) error {
		for _, a := range state.Accounts() {
			now, quota := by[a.User], a.SpaceQuota
			if quota > 0 && (max(now, a.Space)-min(now, a.Space) > quota/100 || (now >= quota) != (a.Space >= quota)) {
				note.Users = append(note.Users, fsm.Taken{User: a.User, Space: now})
			}
		}
		return nil
	})
	if err != nil || len(note.Users) == 0 {
		return err
	}
	_, err = s.node.Apply(ctx, note)
	return err
}

// measureSome polls for changes and measures one batch of volumes. It reports whether more remain.
func (s *spaces) measureSome(ctx context.Context) (more bool, err error) {
	pool, err := s.findSources(ctx)
	if err != nil {
		return false, err
	}
	if err := s.pollChanges(ctx, pool); err != nil {
		return false, err
	}
	volumes, questions, err := s.nextMeasured(pool)
	if err != nil || len(volumes) == 0 {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.ledger.Busy(), err
	}
	all := make([]space.Lives, len(questions))
	for i := range all {
		all[i] = make(space.Lives)
	}
	var adding sync.Mutex
	sources := slices.Collect(maps.Values(s.sources))
	err = parallel(ctx, len(sources), len(sources), func(ctx context.Context, i int) error {
		return sources[i].measureLive(ctx, pool, questions, func(i int, lives space.Lives) {
			adding.Lock()
			defer adding.Unlock()
			all[i].Add(lives, 1)
		})
	})
	if err != nil {
		return false, err
	}
	classes, err := s.poolClasses()
	if err != nil {
		return false, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, v := range volumes {
		blocks, shared, part := all[i].Blocks()
		divided, first := all[i].SharedParts()
		current := all[i].Shares([]chunk.Lineage{v.Lineage})[0].Shown
		if v.IsTarget() || v.Superseded() {
			v.User = "" // a second copy counts toward no quota
		}
		s.ledger.Store(v.ID, usage.Volume{
			User: v.User, Root: v.Root, Copysets: v.Range.OrFirst(pool), Lives: all[i], Shared: shared, Part: part, Divided: divided, First: first,
			Replaced: min(part, blocks-current), Class: classes[v.Pool], Created: time.UnixMicro(int64(v.Time)),
		})
	}
	return s.ledger.Busy(), nil
}

// poolClasses returns the class of each pool.
func (s *spaces) poolClasses() (map[string]string, error) {
	classes := make(map[string]string)
	return classes, s.node.ReadLocal(func(state *fsm.State) error {
		for _, p := range state.AllPools() {
			classes[p.Name] = p.Class
		}
		return nil
	})
}

// primaries returns the primaries of all ranges in which every primary is connected, those
// ranges, and the size of the first range.
func (s *spaces) primaries() (sources map[chunk.ChunkserverID]*source, online map[chunk.CopysetRange]bool, pool int) {
	sources, online = make(map[chunk.ChunkserverID]*source), make(map[chunk.CopysetRange]bool)
	cs := s.chunkservers
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, r := range cs.fleet.Ranges() {
		copysets := r.Of(cs.fleet.Copysets())
		if slices.ContainsFunc(copysets, func(c chunk.Copyset) bool { return cs.chunkserver(c.Primary) == nil }) {
			continue
		}
		online[r] = true
		for _, c := range copysets {
			if sources[c.Primary] == nil {
				sources[c.Primary] = &source{conn: cs.chunkserver(c.Primary).conn}
			}
			sources[c.Primary].copysets = append(sources[c.Primary].copysets, c.ID)
		}
	}
	return sources, online, cs.fleet.FirstRange().Count
}

// findSources updates the sources to the current primaries, and returns the size of the first range.
func (s *spaces) findSources(ctx context.Context) (pool int, err error) {
	sources, online, pool := s.primaries()
	if len(sources) == 0 {
		return 0, fmt.Errorf("%w: no range of copysets has all its primaries connected", wire.ErrUnavailable)
	}
	s.online = online
	same := func(a, b *source) bool { return a.conn == b.conn && slices.Equal(a.copysets, b.copysets) }
	if maps.EqualFunc(sources, s.sources, same) {
		return pool, nil
	}

	if err := s.markAllStale(ctx); err != nil {
		return 0, err
	}
	s.sources = sources
	return pool, nil
}

// markAllStale schedules all volumes for measurement. It reads them in pages, so that it ends soon after its term.
func (s *spaces) markAllStale(ctx context.Context) error {
	s.mu.Lock()
	s.ledger.MarkAllStale()
	s.mu.Unlock()

	for from := chunk.VolumeID(0); ctx.Err() == nil; {
		var ids []chunk.VolumeID
		err := s.node.ReadLocal(func(state *fsm.State) error {
			for id, root := range state.RootsFrom(from) {
				if len(ids) == volumesPerScan {
					break
				}
				ids = append(ids, id)
				if id != root {
					s.families[root] = true
				}
			}
			return nil
		})
		if err != nil || len(ids) == 0 {
			return err
		}

		s.mu.Lock()
		s.ledger.MarkStale(ids...)
		s.mu.Unlock()
		from = ids[len(ids)-1] + 1
	}
	return context.Cause(ctx)
}

// pollChanges polls all sources for changed volumes.
func (s *spaces) pollChanges(ctx context.Context, pool int) error {
	began := time.Now()
	sources := slices.Collect(maps.Values(s.sources))
	err := parallel(ctx, len(sources), len(sources), func(ctx context.Context, i int) error {
		answer, err := sources[i].query(ctx, wire.Space{Pool: pool})
		if err != nil {
			return err
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.ledger.MarkAltered(answer.Altered...)
		sources[i].as = answer.As
		return nil
	})
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ledger.Polled(began)
	return nil
}

// query sends one wire.Space request.
func (s *source) query(ctx context.Context, q wire.Space) (answer wire.Spaced, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	q.Since, q.Copysets = s.as, s.copysets
	err = wire.Ask(ctx, s.conn, wire.KindSpace, q, &answer)
	return answer, err
}

// measureLive measures volumes on one chunkserver, and passes each partial result to yield.
func (s *source) measureLive(ctx context.Context, pool int, volumes []wire.SpaceOf, yield func(i int, lives space.Lives)) error {
	for done, from := 0, uint32(0); done < len(volumes); {
		answer, err := s.query(ctx, wire.Space{Pool: pool, Volumes: volumes[done:], From: from})
		if err != nil {
			return err
		}
		if n := len(answer.Lives); n == 0 || n > len(volumes)-done {
			return fmt.Errorf("requested the usage of %s, got %d", english.Plural(len(volumes)-done, "volume", ""), n)
		}
		for i, encoded := range answer.Lives {
			lives, err := space.Parse(encoded)
			if err != nil {
				return err
			}
			yield(done+i, lives)
		}
		done += len(answer.Lives)
		from = answer.Next
		if from != 0 {
			done-- // the last volume is incomplete
		}
	}
	return nil
}

// nextMeasured returns the next volumes to measure and their requests. It removes deleted volumes
// from the cache.
func (s *spaces) nextMeasured(pool int) (volumes []fsm.Volume, questions []wire.SpaceOf, err error) {
	s.mu.Lock()
	ids := s.ledger.Next(s.online, maxMeasured)
	s.mu.Unlock()
	var gone []chunk.VolumeID
	var offline []fsm.Volume
	err = s.node.ReadLocal(func(state *fsm.State) error {
		for _, id := range ids {
			v, err := state.VolumeByID(id)
			if refused(err, fsm.NotExist) {
				gone = append(gone, id)
				continue
			}
			if err != nil {
				return err
			}
			if !s.online[v.Range.OrFirst(pool)] {
				offline = append(offline, v)
				continue
			}
			if v.ID != v.Root {
				s.families[v.Root] = true
			}
			q := wire.SpaceOf{ID: v.ID, Root: v.Root, Range: v.Range, UpTo: v.Seq, Relatives: s.families[v.Root]}
			if len(v.Lineage) > 1 { // it was rolled back
				q.Turns = space.Turns(v.Sharing(state.Sharers(v)))
			}
			volumes, questions = append(volumes, v), append(questions, q)
		}
		return nil
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range gone {
		s.ledger.Forget(id)
	}
	for _, v := range offline {
		s.ledger.Defer(v.ID, v.Range.OrFirst(pool))
	}
	return volumes, questions, err
}
