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
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// The leader caches the space usage of volumes, so that queries cost the chunkservers nothing.
// Chunkservers report which volumes have changed, and the leader then measures those. It measures
// all volumes at the start of a term, and whenever a primary changes or reconnects, because changes
// may have gone unreported. Volumes in a range with a disconnected primary keep their last result,
// and do not delay the others.

const (
	// spacePeriod is the interval between polls for changed volumes.
	spacePeriod = 2 * time.Second
	// spacePauseFactor is the pause after each measurement, as a multiple of its duration.
	spacePauseFactor = 2
	// recordPeriod is the interval at which the usage of users with a space quota is recorded.
	recordPeriod = 10 * time.Second
	// maxMeasured is the maximum number of volumes per measurement.
	maxMeasured = 64
)

// spaces caches the space usage of volumes.
type spaces struct {
	*term
	chunkservers *chunkservers

	mu       sync.Mutex
	lastPoll time.Time                // time of the last poll for changes
	complete bool                     // every volume has been measured at least once
	found    map[chunk.VolumeID]taken // of volumes that have data

	// deferred holds the volumes of offline ranges that would be stale or altered, with the same
	// times. They are measured when their range returns.
	deferred map[chunk.VolumeID]time.Time

	// Volumes to measure, each with the time at which its cached usage was last correct, or zero if
	// it has none. Altered volumes take priority over doubted ones.
	altered, stale map[chunk.VolumeID]time.Time

	// pending holds the ranges with volumes that could not be measured in this term yet.
	pending map[chunk.CopysetRange]bool

	began  time.Time          // of the term
	growth map[string]*growth // by class; see growth.go

	// Owned by the goroutine that runs measure.
	recorded []fsm.Growth                // as in the metadata
	online   map[chunk.CopysetRange]bool // ranges that the sources cover
	sources  map[chunk.ChunkserverID]*source
	families map[chunk.VolumeID]bool // roots that have clones, which may share files with them
}

// taken is the space usage of one volume.
type taken struct {
	user        string
	root        chunk.VolumeID
	copysets    chunk.CopysetRange
	measureLive space.Lives
	shared      uint64 // blocks
	part        uint64 // blocks; see space.Lives.Blocks
	replaced    uint64 // the blocks of part that its current content does not include
	class       string // of its pool
	created     time.Time
}

func (t taken) bytes() uint64 { return t.part * chunk.BlockSize }

// source is a chunkserver that is queried for some copysets.
type source struct {
	conn     *wire.Conn
	copysets []chunk.CopysetID
	as       uint64 // see wire.Space.Since
}

func newSpaces(t *term, cs *chunkservers) *spaces {
	return &spaces{
		term: t, chunkservers: cs,
		found: make(map[chunk.VolumeID]taken), altered: make(map[chunk.VolumeID]time.Time), stale: make(map[chunk.VolumeID]time.Time),
		families: make(map[chunk.VolumeID]bool), deferred: make(map[chunk.VolumeID]time.Time), pending: make(map[chunk.CopysetRange]bool),
		began: time.Now(), growth: make(map[string]*growth),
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
	right := s.correctAt(id)
	return s.found[id].measureLive, time.Since(right), !right.IsZero()
}

// correctAt returns the time at which a volume's cached usage was last correct, or zero if it has not been
// measured in this term. mu must be held.
func (s *spaces) correctAt(id chunk.VolumeID) time.Time {
	right := s.lastPoll
	for _, of := range []map[chunk.VolumeID]time.Time{s.altered, s.stale, s.deferred} {
		if at, ok := of[id]; ok && at.Before(right) {
			right = at
		}
	}
	return right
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
	if !s.complete {
		return nil, false
	}
	by = make(map[string]uint64)
	for _, v := range s.found {
		by[v.user] += v.bytes()
	}
	return by, true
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
	if !s.complete {
		return nil, false
	}
	by = make(map[chunk.CopysetRange]uint64)
	for _, r := range ranges {
		by[r] = 0
	}
	for _, v := range s.found {
		by[v.copysets] += v.bytes()
	}
	maps.DeleteFunc(by, func(r chunk.CopysetRange, _ uint64) bool { return s.pending[r] })
	return by, true
}

// weighRanges passes the bytes of each range to the placement of replicas.
func (s *spaces) weighRanges() {
	by, _ := s.byRange()
	s.chunkservers.mu.Lock()
	defer s.chunkservers.mu.Unlock()
	s.chunkservers.fleet.Measure(by)
}

// measure keeps the cache current until the term ends.
func (s *spaces) measure() {
	if err := s.loadGrowth(); err != nil {
		s.log.Debug("cannot read the growth of volumes", "err", err)
	}
	var noted, tracked time.Time
	for rest := time.Duration(0); sleep.For(s.ctx, rest) == nil; {
		began := time.Now()
		more, err := s.measureSome(s.ctx)
		if err == nil && time.Since(tracked) >= spacePeriod {
			err, tracked = s.recordGrowth(s.ctx), began
		}
		if err == nil && time.Since(noted) > recordPeriod {
			s.weighRanges()
			err, noted = s.recordUsage(s.ctx), began
		}
		rest = spacePeriod
		if err != nil && s.ctx.Err() == nil {
			s.log.Debug("cannot measure space usage", "err", err)
		} else if more {
			rest = min(rest, spacePauseFactor*time.Since(began))
		}
	}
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
	pool, err := s.findSources()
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
		return len(s.stale) > 0, err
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
		current := all[i].Shares([]chunk.Lineage{v.Lineage})[0].Shown
		if v.IsTarget() || v.Superseded() {
			v.User = "" // a second copy counts toward no quota
		}
		s.storeUsage(v.ID, taken{
			user: v.User, root: v.Root, copysets: v.Range.OrFirst(pool), measureLive: all[i], shared: shared, part: part,
			replaced: min(part, blocks-current), class: classes[v.Pool], created: time.UnixMicro(int64(v.Time)),
		})
	}
	return len(s.altered)+len(s.stale) > 0, nil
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
func (s *spaces) findSources() (pool int, err error) {
	sources, online, pool := s.primaries()
	if len(sources) == 0 {
		return 0, fmt.Errorf("%w: no range of copysets has all its primaries connected", wire.ErrUnavailable)
	}
	s.online = online
	same := func(a, b *source) bool { return a.conn == b.conn && slices.Equal(a.copysets, b.copysets) }
	if maps.EqualFunc(sources, s.sources, same) {
		return pool, nil
	}
	var roots map[chunk.VolumeID]chunk.VolumeID
	err = s.node.ReadLocal(func(state *fsm.State) error {
		roots = state.Roots()
		return nil
	})
	if err != nil {
		return 0, err
	}
	s.sources = sources
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.Copy(s.stale, s.deferred)
	clear(s.deferred)
	for id, root := range roots {
		s.markStale(id)
		if id != root {
			s.families[root] = true
		}
	}
	for id := range s.found { // it may have been deleted
		s.markStale(id)
	}
	return pool, nil
}

// markStale schedules a volume for measurement. mu must be held.
func (s *spaces) markStale(id chunk.VolumeID) {
	if _, doubted := s.stale[id]; !doubted {
		s.stale[id] = s.lastPoll
	}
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
		for _, id := range answer.Altered {
			if _, known := s.altered[id]; !known {
				s.altered[id] = s.lastPoll
			}
		}
		sources[i].as = answer.As
		return nil
	})
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastPoll = began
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
	if len(s.stale) == 0 {
		s.complete = true
		maps.DeleteFunc(s.pending, func(r chunk.CopysetRange, _ bool) bool { return s.online[r] })
	}
	var ids []chunk.VolumeID
	for id := range s.altered {
		if len(ids) < maxMeasured {
			ids = append(ids, id)
		}
	}
	for id := range s.stale {
		if _, altered := s.altered[id]; !altered && len(ids) < maxMeasured {
			ids = append(ids, id)
		}
	}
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
		s.storeUsage(id, taken{root: s.found[id].root})
	}
	for _, v := range offline {
		s.deferVolume(v.ID, v.Range.OrFirst(pool))
	}
	return volumes, questions, err
}

// deferVolume postpones the measurement of a volume in range r until the sources change. mu must be
// held.
func (s *spaces) deferVolume(id chunk.VolumeID, r chunk.CopysetRange) {
	right := s.correctAt(id)
	delete(s.altered, id)
	delete(s.stale, id)
	s.deferred[id] = right
	s.pending[r] = s.pending[r] || right.IsZero()
}

// storeUsage stores a volume's usage. If its shared blocks have changed, its relatives are measured
// again. mu must be held.
func (s *spaces) storeUsage(id chunk.VolumeID, now taken) {
	if before := s.found[id]; before.shared != now.shared {
		for other, v := range s.found {
			if other != id && v.root == now.root {
				s.markStale(other)
			}
		}
	}
	s.trackGrowth(id, now)
	delete(s.altered, id)
	delete(s.stale, id)
	if len(now.measureLive) == 0 {
		delete(s.found, id)
	} else {
		s.found[id] = now
	}
}
