package resync

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// The simulated copyset. Each part is one value, and counts as full so that a chunk takes several
// pulls.
const (
	simVolumes = 3
	simIndices = 2
	simColumns = 5
)

// TestAttempt checks, for any missed operations and any writes and purges during the resync, that
// the member ends up with the primary's content and sharing. Without concurrent operations it also
// checks that the attempt's cost follows the changes.
func TestAttempt(t *testing.T) {
	t.Parallel()
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		if err := simulate(seed); err != nil {
			t.Fatalf("seed %d: %v\nto repeat: go test ./chunkserver/resync -run TestAttempt -seed %d -seeds 1", seed, err, seed)
		}
	}
}

// A simPart is the content of a part. Parts that share their data have the same location.
type simPart struct {
	value, location int
	changed         chunk.LSN
	overwrittenBy   overwrite // value is then only what the saved checksums describe
}

// An overwrite is a write that has replaced a part in place, and whose journal was lost.
type overwrite uint8

const (
	uncommittedWrite overwrite = iota + 1 // only a scrub can find its data
	committedWrite
)

// saved returns the part as the index describes it.
func (p simPart) saved() simPart {
	p.overwrittenBy = 0
	return p
}

// A simStore is one replica.
type simStore struct {
	parts   map[chunk.Part]simPart
	changed map[chunk.Ref]chunk.LSN // includes deleted chunks
	tracks  bool                    // it can list changes
	digests bool                    // its surveys have digests of the saved checksums
}

func newSimStore() simStore {
	return simStore{parts: make(map[chunk.Part]simPart), changed: make(map[chunk.Ref]chunk.LSN)}
}

func (s *simStore) put(part chunk.Part, p simPart) {
	s.changed[part.Ref] = max(s.changed[part.Ref], p.changed)
	s.parts[part] = p
	if p.value == 0 {
		delete(s.parts, part)
	}
}

// source returns the first part of a volume with a smaller ID that shares the data of part.
func (s *simStore) source(part chunk.Part) (from chunk.Part, found bool) {
	for other, p := range s.parts {
		if p.location == s.parts[part].location && other.Ref.Volume < part.Ref.Volume && (!found || comparePart(other, from) < 0) {
			from, found = other, true
		}
	}
	return from, found
}

// locations returns the number of parts that take space.
func (s *simStore) locations() int {
	all := make(map[int]bool)
	for _, p := range s.parts {
		all[p.location] = true
	}
	return len(all)
}

// top returns the part that a view shows in a column.
func (s *simStore) top(ref chunk.Ref, column uint8, view chunk.Lineage) (top chunk.Part, found bool) {
	for part := range s.parts {
		if part.Ref == ref && part.Part == column && view.Sees(part.Seq) && (!found || part.Seq > top.Seq) {
			top, found = part, true
		}
	}
	return top, found
}

func (s *simStore) inspect(ref chunk.Ref, trusted chunk.LSN) chunk.Survey {
	survey := chunk.Survey{Ref: ref}
	var parts []chunk.Part
	for part := range s.parts {
		if part.Ref == ref {
			parts = append(parts, part)
		}
	}
	slices.SortFunc(parts, comparePart)
	for _, part := range parts {
		if n := len(survey.Layers); n == 0 || survey.Layers[n-1].Seq != part.Seq {
			survey.Layers = append(survey.Layers, chunk.LayerSurvey{Seq: part.Seq})
		}
		l := &survey.Layers[len(survey.Layers)-1]
		l.Parts |= 1 << part.Part
		if s.digests {
			binary.LittleEndian.PutUint16(l.Digest[2*part.Part:], uint16(s.parts[part].value))
		}
		if s.parts[part].changed <= trusted {
			continue
		}
		l.Fresh, l.Sizes = l.Fresh|1<<part.Part, append(l.Sizes, chunk.PartBlocks)
		if _, shared := s.source(part); shared {
			l.Shared = append(l.Shared, make([]byte, len(l.Sizes)-len(l.Shared))...)
			l.Shared[len(l.Sizes)-1] = chunk.PartBlocks
		}
	}
	return survey
}

// A simOp is an operation in the history: a write, a purge or a flatten.
type simOp struct {
	kind  chunk.OpKind
	part  chunk.Part
	value int
	views []chunk.Lineage // purge: all views; flatten: the source's
	from  chunk.VolumeID  // flatten
	lsn   chunk.LSN
}

func (s *simStore) execute(op simOp) {
	switch op.kind {
	case chunk.OpWrite:
		s.put(op.part, simPart{value: op.value, location: op.value, changed: op.lsn})
	case chunk.OpFlatten:
		for column := range uint8(simColumns) {
			to := chunk.Part{Ref: op.part.Ref, Part: column}
			from, found := s.top(chunk.Ref{Volume: op.from, Index: to.Ref.Index}, column, op.views[0])
			if _, has := s.parts[to]; found && !has {
				s.put(to, simPart{value: s.parts[from].value, location: s.parts[from].location, changed: op.lsn})
			}
		}
	case chunk.OpPurge:
		for part := range s.parts {
			if part.Ref == op.part.Ref && !slices.ContainsFunc(op.views, func(view chunk.Lineage) bool {
				top, _ := s.top(part.Ref, part.Part, view)
				return top == part
			}) {
				s.put(part, simPart{changed: op.lsn})
			}
		}
	}
}

// A simVolume is the metadata of a volume.
type simVolume struct {
	seq       chunk.Seq
	head      chunk.Lineage
	snapshots []chunk.Lineage
	deleted   bool
}

// A message on the stream is an operation, or the copies for one request.
type message struct {
	op     simOp
	copies []simCopy
	stored func(error)
}

type simCopy struct {
	part    chunk.Part
	value   int
	omitted bool        // the member reported this value
	from    *chunk.Part // take the data from here
}

// A transfer is a Pull whose request is on its way to the primary.
type transfer struct {
	task  Task
	parts []chunk.Part
	has   map[chunk.Part]int
	share bool
}

// sim is a primary, a member that has missed operations, and the connections between them.
type sim struct {
	*rand.Rand
	theirs, ours simStore
	volumes      [simVolumes + 1]simVolume
	lsn          chunk.LSN // of the primary
	received     chunk.LSN // of the member
	values       int
	diverged     bool // the member has executed operations that the primary has not
	forked       bool // some of those are before its commit point

	attempt   *Attempt
	stream    []message
	tasks     []Task
	transfers []transfer
	answers   []Answer
	finished  bool

	surveyed map[chunk.Ref]bool
	pulled   int // parts
	claim    Claim
}

func (s *sim) unique() int {
	s.values++
	return s.values
}

// operation changes the metadata at random, and returns the next operation.
func (s *sim) operation(mayFlatten bool) simOp {
	id := chunk.VolumeID(1 + s.IntN(simVolumes))
	v := &s.volumes[id]
	switch n := s.IntN(60); {
	case n < 15:
		v.snapshots = append(v.snapshots, v.head.Freeze(v.seq))
		v.seq++
	case n < 24 && len(v.snapshots) > 0:
		i := s.IntN(len(v.snapshots))
		v.snapshots = slices.Delete(v.snapshots, i, i+1)
	case n < 27 && len(v.snapshots) > 0:
		v.seq++
		v.head = v.snapshots[s.IntN(len(v.snapshots))].Rollback(v.seq)
	case n == 27 && s.IntN(3) == 0:
		v.deleted = true
	}
	op := simOp{kind: chunk.OpWrite, value: s.unique(), lsn: s.lsn + 1}
	op.part = chunk.Part{Ref: chunk.Ref{Volume: id, Index: s.Uint32N(simIndices)}, Seq: v.seq, Part: uint8(s.IntN(simColumns))}
	switch n := s.IntN(12); {
	case v.deleted:
		op.kind = chunk.OpPurge
	case n < 3:
		op.kind, op.views = chunk.OpPurge, append(slices.Clone(v.snapshots), v.head.Freeze(v.seq))
	case n < 5 && mayFlatten && id > 1:
		op.kind, op.from = chunk.OpFlatten, 1+chunk.VolumeID(s.IntN(int(id-1)))
		op.views = []chunk.Lineage{s.volumes[op.from].head}
	}
	return op
}

// order executes an operation on the primary and sends it.
func (s *sim) order(op simOp) {
	s.lsn++
	s.theirs.execute(op)
	s.stream = append(s.stream, message{op: op})
}

// receive executes the next message on the member.
func (s *sim) receive() {
	m := s.stream[0]
	s.stream = s.stream[1:]
	if m.stored == nil {
		s.received = m.op.lsn
		if m.op.kind == chunk.OpPurge {
			s.attempt.Purged(m.op.part.Ref)
		}
		s.ours.execute(m.op)
		return
	}
	var err error
	for _, c := range m.copies {
		p, has := simPart{value: c.value, location: s.unique()}, true
		if c.from != nil {
			p, has = s.ours.parts[*c.from] // whatever it holds: checksums are only a second guard
		} else if c.omitted && c.value != 0 {
			p, has = s.ours.parts[c.part]
		}
		if !has {
			err = chunk.ErrNotReady
			continue
		}
		p.changed = s.received + 1
		s.ours.put(c.part, p)
	}
	m.stored(err)
}

// next returns the first few of the chunks that follow after and satisfy listed.
func (s *sim) next(after chunk.Ref, listed func(chunk.Ref) bool) (refs []chunk.Ref) {
	for i := range uint32(simVolumes * simIndices) {
		ref := chunk.Ref{Volume: chunk.VolumeID(1 + i/simIndices), Index: i % simIndices}
		if ref.Compare(after) > 0 && listed(ref) {
			refs = append(refs, ref)
		}
	}
	return refs[:min(len(refs), 1+s.IntN(4))]
}

func (s *sim) store(here bool) *simStore {
	if here {
		return &s.ours
	}
	return &s.theirs
}

// do executes a task, or starts its transfer.
func (s *sim) do(task Task) {
	answer := Answer{Task: task}
	inspect := func(here bool, refs []chunk.Ref, trusted chunk.LSN) {
		for _, ref := range refs {
			s.surveyed[ref] = true
			answer.Chunks = append(answer.Chunks, s.store(here).inspect(ref, trusted))
		}
	}
	switch t := task.(type) {
	case Changes:
		if store := s.store(t.Here); store.tracks {
			answer.Changed = s.next(t.After, func(ref chunk.Ref) bool { return store.changed[ref] > t.Trusted })
		} else {
			answer.Err = ErrUntracked
		}
	case Survey:
		inspect(t.Here, s.next(t.After, func(ref chunk.Ref) bool { return len(s.store(t.Here).inspect(ref, 0).Layers) > 0 }), t.Trusted)
	case Inspect:
		inspect(t.Here, t.Refs[:1+s.IntN(len(t.Refs))], t.Trusted)
	case Claim:
		s.claim = t
	case Pull:
		s.outline(task, t.Parts, t.Share)
		return
	case Finish:
		s.finished = true
	}
	s.answers = append(s.answers, answer)
}

func (s *sim) outline(task Task, parts []chunk.Part, share bool) {
	t := transfer{task: task, parts: parts, share: share, has: make(map[chunk.Part]int)}
	for _, part := range parts {
		if p := s.ours.parts[part]; p.overwrittenBy == 0 { // an outline reads the data
			t.has[part] = p.value
		} else {
			t.has[part] = -1
		}
	}
	s.pulled += len(parts)
	s.transfers = append(s.transfers, t)
}

// supply sends some parts of a transfer. The member requests the rest when those are stored.
func (s *sim) supply(t transfer) {
	if slices.ContainsFunc(s.stream, func(m message) bool { return m.op.kind == chunk.OpPurge && m.op.part.Ref == t.parts[0].Ref }) {
		s.transfers = append(s.transfers, t) // the protocol grants no hold yet
		return
	}
	n := 1 + s.IntN(len(t.parts))
	var m message
	for _, part := range t.parts[:n] {
		c := simCopy{part: part, value: s.theirs.parts[part].value}
		c.omitted = c.value == t.has[part]
		if from, found := s.theirs.source(part); found && t.share {
			c.from = &from
		}
		m.copies = append(m.copies, c)
	}
	m.stored = func(err error) {
		t.parts = t.parts[n:]
		if err == nil && len(t.parts) > 0 {
			s.transfers = append(s.transfers, t)
		} else {
			s.answers = append(s.answers, Answer{Task: t.task, Err: err})
		}
	}
	s.stream = append(s.stream, m)
}

func takeAny[T any](s *sim, from *[]T) T {
	i := s.IntN(len(*from))
	taken := (*from)[i]
	*from = slices.Delete(*from, i, i+1)
	return taken
}

// diverge builds the replicas' histories, and returns the LSN up to which they agree.
func (s *sim) diverge() (trusted chunk.LSN) {
	for range s.IntN(80) {
		s.order(s.operation(true))
	}
	if s.IntN(3) > 0 { // otherwise the member has nothing
		trusted, s.ours.parts, s.ours.changed = s.lsn, maps.Clone(s.theirs.parts), maps.Clone(s.theirs.changed)
		for range s.IntN(3) { // operations that only the member has, because its primary failed
			s.ours.execute(s.operation(false))
			s.diverged = true
		}
	}
	for range s.IntN(1 + s.IntN(60)) {
		s.order(s.operation(true))
	}
	if trusted > 0 && s.IntN(3) == 0 {
		trusted = s.fork(trusted)
	}
	if trusted > 0 && s.IntN(3) == 0 {
		s.loseJournal(trusted)
	}
	s.stream, s.received = nil, s.lsn
	return trusted
}

// fork lets the member commit operations after LSN common that the primary's drive has lost, and returns the baseline of
// its resync. The member's own drive may also lose single writes of its index, which leaves no trace in any LSN.
func (s *sim) fork(common chunk.LSN) (baseline chunk.LSN) {
	s.ours.digests, s.theirs.digests, s.diverged, s.forked = true, true, true, true
	commit := common
	for range s.IntN(40) {
		commit++
		op := s.operation(true)
		op.lsn = commit
		s.ours.execute(op)
	}

	for _, part := range slices.SortedFunc(maps.Keys(s.ours.parts), comparePart) {
		if s.IntN(16) == 0 {
			older := s.unique() * s.IntN(2) // or absent
			s.ours.put(part, simPart{value: older, location: older})
		}
	}
	return min(commit, s.lsn)
}

// partsToRead counts the parts that have changed after the baseline, or are in a layer that differs.
func (s *sim) partsToRead(baseline chunk.LSN) (changed, inUnequalLayers int) {
	all := maps.Clone(s.theirs.parts)
	maps.Copy(all, s.ours.parts)
	unequal := make(map[chunk.LayerID]bool)
	for part := range all {
		theirs, ours := s.theirs.parts[part], s.ours.parts[part]
		if max(theirs.changed, ours.changed) > baseline || min(theirs.value, ours.value) == 0 {
			changed++
		} else if theirs.value != ours.value {
			unequal[chunk.LayerID{Ref: part.Ref, Seq: part.Seq}] = true
		}
	}
	for part := range all {
		if unequal[chunk.LayerID{Ref: part.Ref, Seq: part.Seq}] {
			inUnequalLayers++
		}
	}
	return changed, inUnequalLayers
}

// loseJournal lets the member overwrite parts in place after its checkpoint at trusted. The primary then gives some of
// them their old content again, so that only their data differs.
func (s *sim) loseJournal(trusted chunk.LSN) {
	s.ours.digests, s.theirs.digests = true, true
	for _, part := range slices.SortedFunc(maps.Keys(s.ours.parts), comparePart) {
		ours := s.ours.parts[part]
		theirs, exists := s.theirs.parts[part]
		switch n := s.IntN(8); {
		case n == 0 && exists:
			s.order(simOp{kind: chunk.OpWrite, part: part, value: ours.value, lsn: s.lsn + 1})
			ours.overwrittenBy = committedWrite
		case n < 4 && theirs.changed > trusted:
			ours.overwrittenBy = committedWrite
		case n == 4:
			ours.overwrittenBy, s.diverged = uncommittedWrite, true
		}
		s.ours.parts[part] = ours
	}
}

// run executes the attempt. Clients issue operations during the first busy steps.
func (s *sim) run(busy int) error {
	for steps := 0; !s.finished || len(s.answers) > 0; steps++ {
		switch n := s.IntN(10); {
		case steps > 100_000:
			return errors.New("the attempt does not end")
		case s.finished && len(s.transfers)+len(s.tasks) > 0:
			return errors.New("the attempt finished with tasks in flight")
		case n == 0 && steps < busy:
			s.order(s.operation(false))
		case n < 4 && len(s.stream) > 0:
			s.receive()
		case n < 6 && len(s.transfers) > 0:
			s.supply(takeAny(s, &s.transfers))
		case n < 8 && len(s.tasks) > 0:
			s.do(takeAny(s, &s.tasks))
		case len(s.answers) > 0:
			next, err := s.attempt.Step(takeAny(s, &s.answers))
			if err != nil {
				return err
			}
			s.tasks = append(s.tasks, next...)
		}
		if copying := s.attempt.copying; copying > maxCopying {
			return fmt.Errorf("%d pulls are in flight", copying)
		}
	}
	for len(s.stream) > 0 {
		s.receive()
	}
	return nil
}

func simulate(seed uint64) error {
	s := &sim{Rand: rand.New(rand.NewPCG(seed, 0)), theirs: newSimStore(), ours: newSimStore(), surveyed: make(map[chunk.Ref]bool)}
	for i := range s.volumes {
		s.volumes[i] = simVolume{seq: 1, head: chunk.NewLineage()}
	}
	trusted := s.diverge()
	s.theirs.tracks, s.ours.tracks = s.IntN(4) > 0, s.IntN(4) > 0
	busy := 600 * min(1, s.IntN(4))

	differing, changed := 0, make(map[chunk.Ref]bool)
	for _, store := range []*simStore{&s.theirs, &s.ours} {
		for part := range store.parts {
			theirs, both := s.theirs.parts[part]
			ours := s.ours.parts[part]
			differs := theirs != ours.saved() || ours.overwrittenBy == committedWrite
			if differs && (store == &s.theirs || !both) {
				differing++
			}
		}
		for ref, lsn := range store.changed {
			changed[ref] = changed[ref] || lsn > trusted
		}
	}
	if s.forked {
		changedParts, inUnequalLayers := s.partsToRead(trusted)
		differing = changedParts + inUnequalLayers
	}
	s.attempt, s.tasks = Start(Options{Trusted: trusted, Distrusted: s.forked})
	if err := s.run(busy); err != nil {
		return err
	}

	values := func(s *simStore) map[string]int {
		values := make(map[string]int)
		for part, p := range s.parts {
			values[part.String()] = p.value
		}
		return values
	}
	if want, got := values(&s.theirs), values(&s.ours); !maps.Equal(want, got) {
		return fmt.Errorf("the member differs (-primary +member):\n%s", cmp.Diff(want, got))
	}
	for part, p := range s.ours.parts {
		if p.overwrittenBy == committedWrite {
			return fmt.Errorf("%v still has the data of a write in the lost journal", part)
		}
	}
	// A member that keeps some of its data may get a second copy of a part that it holds under a
	// larger volume ID.
	if want, got := s.theirs.locations(), s.ours.locations(); got != want && !s.diverged && trusted == 0 {
		return fmt.Errorf("the member stores %d parts, and the primary %d", got, want)
	}
	if busy > 0 {
		return nil
	}
	if want := (chunk.Room{Bytes: uint64(s.theirs.locations()) * chunk.PartSize}); trusted == 0 && !s.diverged && s.claim.Need != want {
		return fmt.Errorf("a rebuild claims %v, want %v", s.claim.Need, want)
	}
	if s.pulled > differing {
		return fmt.Errorf("%d parts were pulled, and %d differed", s.pulled, differing)
	}
	listable := s.theirs.tracks && s.ours.tracks
	for ref := range s.surveyed {
		if !changed[ref] && listable && !s.forked {
			return fmt.Errorf("chunk %v was surveyed although neither side had changed it", ref)
		}
	}
	return nil
}

// A resync ends although every chunk is purged far more often than it takes to copy one.
func TestProgressUnderConstantPurges(t *testing.T) {
	t.Parallel()
	theirs := make(contents)
	for index := range uint32(3) {
		for column := range uint8(chunk.Parts) {
			theirs[part(index, 1, column)], theirs[part(index, 2, column)] = sized(chunk.PartBlocks, 1), sized(chunk.PartBlocks, 1)
		}
	}
	tasks := 0
	_, err := play(t, 0, false, theirs, nil, func(a *Attempt, _ Task) error {
		tasks++
		if tasks > 20*len(theirs) {
			return errors.New("the attempt does not end")
		}
		if tasks%12 == 0 {
			for index := range uint32(3) {
				a.Purged(chunk.Ref{Volume: 1, Index: index})
			}
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

// pulls answers the tasks of an attempt on an empty replica, and returns its pulls.
func pulls(t *testing.T, theirs []chunk.Survey, result func(Pull) error) (pulls []Pull) {
	t.Helper()
	a, tasks := Start(Options{})
	for ; len(tasks) > 0; tasks = tasks[1:] {
		answer := Answer{Task: tasks[0]}
		switch task := tasks[0].(type) {
		case Changes:
			answer.Err = ErrUntracked
		case Survey:
			if !task.Here && task.After == (chunk.Ref{}) {
				answer.Chunks = theirs
			}
		case Inspect:
			answer.Chunks = theirs
			if task.Here {
				answer.Chunks = []chunk.Survey{{Ref: task.Refs[0]}}
			}
		case Pull:
			pulls, answer.Err = append(pulls, task), result(task)
		}
		next, err := a.Step(answer)
		if err != nil || len(pulls) > 100 {
			t.Fatalf("after %d pulls: %v", len(pulls), err)
		}
		tasks = append(tasks, next...)
	}
	return pulls
}

// An aged chunk arrives in few, bounded pulls, each with all layers of its columns.
func TestPullsAreLarge(t *testing.T) {
	t.Parallel()
	aged := chunk.Survey{Ref: chunk.Ref{Volume: 1}}
	for seq := range chunk.Seq(24) {
		size := byte(1)
		if seq == 0 {
			size = 41
		}
		aged.Layers = append(aged.Layers, chunk.LayerSurvey{Seq: seq, Parts: 1<<64 - 1, Fresh: 1<<64 - 1, Sizes: slices.Repeat([]byte{size}, chunk.Parts)})
	}
	got := pulls(t, []chunk.Survey{aged}, func(Pull) error { return nil })
	if want := chunk.Size / MaxPullBytes; len(got) != want {
		t.Fatalf("%d pulls, want %d", len(got), want)
	}
	if first := got[0].Parts; first[23] != part(0, 23, 0) || first[24] != part(0, 0, 1) {
		t.Errorf("the first pull is not ordered by column: %v", first)
	}
}

// If a shared block cannot be taken from its source, the primary sends it.
func TestFailedSharingFallsBack(t *testing.T) {
	t.Parallel()
	clone := chunk.Survey{Ref: chunk.Ref{Volume: 2}, Layers: []chunk.LayerSurvey{{Parts: 1, Fresh: 1, Sizes: []byte{1}, Shared: []byte{1}}}}
	got := pulls(t, []chunk.Survey{clone}, func(p Pull) error {
		if p.Share {
			return chunk.ErrNotReady
		}
		return nil
	})
	parts := []chunk.Part{{Ref: clone.Ref}}
	if diff := cmp.Diff([]Pull{{Parts: parts, Share: true}, {Parts: parts, Again: true}}, got); diff != "" {
		t.Errorf("pulls (-want +got):\n%s", diff)
	}
}

// A copy that was in flight during a purge settles nothing, even if the next purge finds it done.
func TestInterruptedColumnsStayUnsettled(t *testing.T) {
	t.Parallel()
	theirs := make(contents)
	for column := range uint8(2 * MaxPullBytes / chunk.PartSize) { // two pulls
		theirs[part(1, 1, column)] = sized(chunk.PartBlocks, 6)
	}
	copies := 0
	_, err := play(t, 5, false, theirs, nil, func(a *Attempt, task Task) error {
		if c, ok := task.(Pull); ok {
			copies += len(c.Parts)
			if copies <= len(theirs) {
				a.Purged(c.Parts[0].Ref)
			}
		}
		return nil
	})
	if err != nil || copies != 2*len(theirs) {
		t.Errorf("%d copies, want each of %d parts twice (%v)", copies, len(theirs), err)
	}
}
