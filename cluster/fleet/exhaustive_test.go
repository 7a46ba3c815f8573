package fleet

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var (
	faultsFlag    = flag.Int("faults", 2, "number of faults at once in TestSmallCases; 1 with -short")
	untilLossFlag = flag.Bool("until-loss", false, "let TestSmallCases continue after failures, until one endangers data")
)

// maxStories bounds the failures that TestSmallCases prints.
const maxStories = 5

// errEndangered marks the failures that can lose data.
var errEndangered = errors.New("data is endangered")

// A veto is the failure of a case in which the guard drops a step. Its value is the rule.
type veto string

func (v veto) Error() string { return "the guard vetoes a step, because " + string(v) }

// TestSmallCases checks the leader's decisions for every shape of a copyset, every replica count of its pool, and
// every combination of a few faults (cases_test.go). In each case the leader decides until it has nothing left to
// do (rig_test.go). The test requires that:
//
//   - the guard and the metadata accept each step, and no sequence of steps cycles;
//   - no step gives up the last replica that has every acknowledged write, or the last such replica that works;
//   - no step removes or overwrites any replica unless such a one works, and none removes the last copy of a block;
//   - no step removes a replica in favor of one that is not scrubbed after the loss of its journal;
//   - the copyset never serves from a replica that lacks an acknowledged write;
//   - writes resume if a complete replica works, and reaches a second drive with room;
//   - a member in its margin ends up out only where two others are outside theirs.
//
// It covers states, but neither timers nor several copysets. TestCluster samples those.
func TestSmallCases(t *testing.T) {
	t.Parallel()
	n := *faultsFlag
	if tier.Short() {
		n = 1
	}
	var sum outcomes
	sets := make(chan []fault)
	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			k := newChecker()
			for faults := range sets {
				k.playAll(faults, func(err error) { sum.record(t, err) })
			}
		})
	}
	for faults := range faultSets(n) {
		if sum.endangered.Load() > 0 || sum.failures.Load() >= maxStories && !*untilLossFlag {
			break
		}
		sets <- faults
	}
	close(sets)
	workers.Wait()
	t.Logf("%d cases with up to %d faults: %d fail, and %d endanger data; vetoes: %v", sum.cases.Load(), n, sum.failures.Load(), sum.endangered.Load(), sum.vetoes)
}

// TestSharedJournalCases is TestSmallCases for the faults of a journal device that two drives share.
func TestSharedJournalCases(t *testing.T) {
	t.Parallel()
	var sum outcomes
	k := newChecker()
	for faults := range journalFaults(*faultsFlag) {
		k.playAll(faults, func(err error) { sum.record(t, err) })
	}
	t.Logf("%d cases", sum.cases.Load())
}

// TestMarginAmongPairs plays the cases of three faults in which drive 1 is in its margin, and two faults each
// concern a pair of drives. A copyset then weighs the margin against both a partition and a shared machine.
func TestMarginAmongPairs(t *testing.T) {
	t.Parallel()
	var sum outcomes
	k := newChecker()
	for faults := range faultSets(2) {
		if len(faults) == 2 && faults[0].other != 0 && faults[1].other != 0 {
			k.playAll(append(faults, fault{isInMargin, 1, 0}), func(err error) { sum.record(t, err) })
		}
	}
}

// outcomes counts the results of cases. It is safe for concurrent use.
type outcomes struct {
	cases, failures, endangered atomic.Int64

	mu     sync.Mutex
	vetoes map[veto]int
}

// record counts the result of a case, and prints the first failures and the first that endangers data.
func (o *outcomes) record(t *testing.T, err error) {
	o.cases.Add(1)
	firstLoss := errors.Is(err, errEndangered) && o.endangered.Add(1) == 1
	if err != nil && (o.failures.Add(1) <= maxStories || firstLoss) {
		t.Error(err)
	}
	if rule, ok := errors.AsType[veto](err); ok {
		o.mu.Lock()
		defer o.mu.Unlock()
		set(&o.vetoes, rule, o.vetoes[rule]+1)
	}
}

// A checker plays cases, one at a time.
type checker struct {
	shapes   []chunk.Copyset
	metadata *fsm.Trial
	accepted map[[2]configKey]bool // steps that the metadata has accepted
	passed   map[rigState]bool     // states from which an earlier case with the same pool and faults has passed
}

func newChecker() *checker {
	return &checker{shapes: shapes(), metadata: fsm.NewTrial(), accepted: make(map[[2]configKey]bool), passed: make(map[rigState]bool)}
}

// playAll plays the cases that have the given faults, and records the story of each failure, or nil.
func (k *checker) playAll(faults []fault, record func(error)) {
	for pool := 1; pool <= 3; pool++ {
		clear(k.passed)
		for _, config := range k.shapes {
			c := smallCase{config, pool, faults}
			if !c.possible() {
				continue
			}
			steps, err := k.play(c)
			if err != nil {
				err = story(c, steps, err)
			}
			record(err)
		}
	}
}

func story(c smallCase, steps []chunk.Copyset, outcome error) error {
	lines := []string{c.String()}
	for _, step := range steps {
		lines = append(lines, fmt.Sprintf("The leader commits %s.", describeConfig(step)))
	}
	return fmt.Errorf("\n%s\nFault: %w", strings.Join(lines, "\n"), outcome)
}

// play returns the leader's steps in a case, up to the first that breaks a requirement.
func (k *checker) play(c smallCase) (steps []chunk.Copyset, err error) {
	r := newRig(c)
	var visited []rigState
	for {
		next, ok := r.decide()
		if !ok {
			r.run()
			next, ok = r.decide()
		}
		if vetoes := r.fleet.Vetoes(rigTime); len(vetoes) > 0 {
			return steps, veto(vetoes[0].Rule)
		}
		if !ok {
			err = cmp.Or(r.checkResumed(c), r.checkMargins(c), r.checkPrimary(c))
			break
		}
		steps = append(steps, next)
		if err = k.checkStep(r, next); err != nil {
			break
		}
		state := r.state()
		if slices.Contains(visited, state) {
			return steps, errors.New("the steps cycle")
		}
		if k.passed[state] {
			break
		}
		visited = append(visited, state)
	}
	for _, state := range visited {
		k.passed[state] = err == nil
	}
	return steps, err
}

// checkStep commits a step, and returns an error if it endangers data.
func (k *checker) checkStep(r *rig, next chunk.Copyset) error {
	if err := k.accepts(r.config, next); err != nil {
		return fmt.Errorf("the metadata refuses the step: %w", err)
	}
	before, had := r.config, r.holdings()
	r.commit(next)
	switch has := r.holdings(); {
	case had.complete && !has.complete:
		return fmt.Errorf("%w: the step gives up the last replica that has every acknowledged write", errEndangered)
	case had.working && !has.working:
		return fmt.Errorf("%w: the step gives up the last working replica that has every acknowledged write", errEndangered)
	case had.block && !has.block:
		return fmt.Errorf("%w: the step removes the last copy of a block", errEndangered)
	case !has.working && discardsReplica(before, next):
		return fmt.Errorf("%w: the step removes or overwrites a replica, although no complete one works", errEndangered)
	case removesReplica(before, next) && r.reliesOnUnscrubbed():
		return fmt.Errorf("%w: the step removes a replica in favor of one that is not scrubbed", errEndangered)
	case r.serves() && !r.drives[next.Primary].complete:
		return fmt.Errorf("%w: the copyset serves from a replica that lacks acknowledged writes", errEndangered)
	}
	return nil
}

// accepts returns the metadata's error for a step.
func (k *checker) accepts(config, next chunk.Copyset) error {
	step := [2]configKey{keyOf(config), keyOf(next)}
	if next.Epoch != config.Epoch+1 {
		return fmt.Errorf("epoch %d follows %d", next.Epoch, config.Epoch)
	}
	if k.accepted[step] {
		return nil
	}
	config.Epoch, next.Epoch = 1, 2
	commands := []fsm.Command{fsm.Upgrade{Format: fsm.Format}}
	for _, id := range allDrives {
		commands = append(commands, fsm.RegisterChunkserver{Store: uuid.UUID{byte(id)}, Address: fmt.Sprint(id)})
	}
	commands = append(commands, fsm.CreatePool{Name: fsm.DefaultPool, Copysets: []chunk.Copyset{config}}, fsm.Reconfigure{Copysets: []chunk.Copyset{next}})
	k.metadata.Undo()
	for _, command := range commands {
		if _, err := k.metadata.Apply(command); err != nil {
			return err
		}
	}
	k.accepted[step] = true
	return nil
}

// holdings says what at least one member of the copyset has.
type holdings struct {
	complete bool // every acknowledged write, and the configuration lists it so
	working  bool // the same, on a drive that works
	block    bool // see modelDrive.hasBlock
}

func (r *rig) holdings() (h holdings) {
	for _, m := range r.config.Members {
		d := r.drives[m.Chunkserver]
		complete := d.complete && isComplete(m)
		h.complete = h.complete || complete
		h.working = h.working || complete && r.works(m.Chunkserver)
		h.block = h.block || d.hasBlock
	}
	return h
}

func removesReplica(config, next chunk.Copyset) bool {
	return slices.ContainsFunc(config.Members, func(m chunk.Member) bool { return next.Member(m.Chunkserver) == nil })
}

// reliesOnUnscrubbed reports whether the copyset has its replicas only with some that have lost their journals.
func (r *rig) reliesOnUnscrubbed() bool {
	all := InSync(r.config)
	scrubbed := slices.DeleteFunc(slices.Clone(all), func(m chunk.Member) bool { return r.has(m.Chunkserver, lostJournal) })
	return len(scrubbed) < min(len(all), r.fleet.cfg.Copies)
}

// scrubPending reports whether a member is being scrubbed after the loss of its journal. That scrub begins only once
// the member is in sync again.
func (r *rig) scrubPending() bool {
	return slices.ContainsFunc(InSync(r.config), func(m chunk.Member) bool { return r.has(m.Chunkserver, lostJournal) })
}

// discardsReplica reports whether a step removes a member, or starts its resync.
func discardsReplica(config, next chunk.Copyset) bool {
	return slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
		after := next.Member(m.Chunkserver)
		return after == nil || m.State != chunk.Syncing && after.State == chunk.Syncing && !after.Current
	})
}

// checkResumed returns an error if the leader has stopped, although further steps could restore I/O.
func (r *rig) checkResumed(c smallCase) error {
	if c.has(awaited) {
		return nil
	}
	writable := r.serves() && countInSync(r.config) >= r.config.WriteMinimum()
	full := slices.ContainsFunc(InSync(r.config), func(m chunk.Member) bool { return r.has(m.Chunkserver, isFull|isInMargin) })
	// A full member stays while a member that is down is expected back, or while it has the last copy of a block.
	// It may also stay while a surplus member waits for the scrub of another.
	awaitsScrub := len(r.config.Members) > c.pool && r.scrubPending()
	if c.has(isDown|isUnreadable) || c.has(isAway) && c.has(isInMaintenance) || awaitsScrub {
		full = false
	}
	for _, m := range r.config.Members {
		holder := m.Chunkserver
		if !r.drives[holder].complete || !isComplete(m) || !r.works(holder) {
			continue
		}
		if c.pool < 3 && !writable {
			return fmt.Errorf("I/O waits, although drive %d has every write and could continue alone", holder)
		}
		for _, second := range allDrives {
			switch {
			case second == holder, !r.works(second), !r.reach(holder, second):
			case !writable && r.mayBeSecond(second):
				return fmt.Errorf("I/O waits, although drive %d has every write and reaches drive %d", holder, second)
			case full && !r.has(holder, isFull|isInMargin) && r.mayRelieve(holder, second):
				return fmt.Errorf("writes fail for lack of space, although drives %d and %d have room", holder, second)
			}
		}
	}
	return nil
}

// checkMargins returns an error if the copyset does without a replica only because that is in its margin, although its
// writes depend on a margin anyway.
func (r *rig) checkMargins(c smallCase) error {
	inSync := InSync(r.config)
	outside := slices.DeleteFunc(slices.Clone(inSync), func(m chunk.Member) bool { return r.has(m.Chunkserver, isFull|isInMargin) })
	hasSource := r.serves() && r.drives[r.config.Primary].complete
	if c.has(awaited) || !hasSource || len(inSync) >= c.pool || len(outside) >= redundant {
		return nil
	}
	for _, m := range r.config.Members {
		id := m.Chunkserver
		usable := r.drives[id].conditions&^isRestarted == isInMargin && r.reach(r.config.Primary, id)
		if m.State != chunk.InSync && usable {
			return fmt.Errorf("drive %d is out because of its margin, although fewer than two members are outside theirs", id)
		}
	}
	return nil
}

// checkPrimary returns an error if machines that have only the main network cannot reach the primary, although
// they could reach another in-sync member. Any other fault may be a better reason to keep it.
func (r *rig) checkPrimary(c smallCase) error {
	reachable := func(m chunk.Member) bool { return !r.has(m.Chunkserver, isIsolated) }
	if !c.has(^isIsolated) && r.has(r.config.Primary, isIsolated) && slices.ContainsFunc(InSync(r.config), reachable) {
		return fmt.Errorf("drive %d stays primary, although it is unreachable at its main address", r.config.Primary)
	}
	return nil
}

// mayBeSecond reports whether a drive has a complete replica, or could receive one for which writes wait.
func (r *rig) mayBeSecond(id chunk.ChunkserverID) bool {
	m := r.config.Member(id)
	if m != nil && m.State == chunk.InSync && r.drives[id].complete {
		return true
	}
	return !r.has(id, isFull|hasNoRoom) && (m != nil || !r.has(id, isDraining))
}

// mayRelieve reports whether a drive could take the place of a full member beside holder. A copyset that serves
// reads waits for a drive in good order that its primary reaches, and keeps its second machine.
func (r *rig) mayRelieve(holder, id chunk.ChunkserverID) bool {
	const unfit = ofSpace | isSlow | isInBackoff | isDraining | isInMaintenance
	return !r.has(id, unfit) && r.reach(r.config.Primary, id) && r.drives[id].machine != r.drives[holder].machine
}
