package fsm

import (
	"fmt"
	"math"
	"testing"

	"github.com/google/uuid"
)

// A crowd has more snapshots than the budget of three Ticks.
const (
	crowdSnapshots = 200 // of each volume
	crowdPerTick   = (tickRecords + crowdSnapshots) / (1 + crowdSnapshots)
	crowdVolumes   = 3*crowdPerTick + 1
)

// A crowdScene has the snapshot /gold@v1 of ann.
type crowdScene struct {
	*Trial
	t *testing.T
}

func newCrowdScene(t *testing.T, format uint64) crowdScene {
	s := crowdScene{NewTrial(), t}
	s.do(InitCluster{Settings: DefaultSettings(id(1))}, Upgrade{Format: format},
		CreateVolume{User: "ann", Path: "/gold", Size: gib}, CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(2)})
	return s
}

func (s crowdScene) do(commands ...Command) {
	s.t.Helper()
	for _, c := range commands {
		if _, err := s.Apply(c); err != nil {
			s.t.Fatalf("%#v: %v", c, err)
		}
	}
}

func (s crowdScene) disposable(path string, expiresIn uint64) {
	s.do(Clone{User: "ann", Snapshot: id(2), Destination: path, Lazy: true, UUID: uuid.New(), ExpiresIn: expiresIn, Disposable: true})
}

func (s crowdScene) tick() { s.do(Tick{Clock: s.State().Clock() + 10}) }

func (s crowdScene) exists(path string) bool {
	_, err := s.State().Volume(Root, path)
	return err == nil
}

// tried counts the clones whose expiry the last Tick has postponed.
func (s crowdScene) tried() (n int) {
	overdue, _ := s.State().OverdueClones(Page{Limit: math.MaxInt})
	for _, v := range overdue {
		if v.Expiry.Refused == s.State().Clock() {
			n++
		}
	}
	return n
}

// addHeldClones adds a crowd of disposable clones that are due at the next Tick. A hold postpones each.
func (s crowdScene) addHeldClones() {
	for i := range crowdVolumes {
		path := fmt.Sprint("/held", i)
		s.disposable(path, 1)
		for j := range crowdSnapshots {
			s.do(CreateSnapshot{User: "ann", Path: path, Name: fmt.Sprint(j), UUID: uuid.New()})
		}
		s.do(HoldSnapshot{User: "ann", Path: path, Name: "0", Owner: "o", Time: maxHoldTime})
	}
}

func TestTickHasABudgetForClones(t *testing.T) {
	t.Parallel()
	s := newCrowdScene(t, budgetFormat)
	s.addHeldClones()
	for range 10 {
		s.tick()
		if n := s.tried(); n == 0 || n > 2*crowdPerTick {
			t.Fatalf("a Tick has tried %d clones", n)
		}
	}

	s.disposable("/new", 1)
	s.tick()
	if s.exists("/new") {
		t.Error("a clone without an obstacle has waited for the postponed ones")
	}

	last := fmt.Sprint("/held", crowdVolumes-1)
	s.do(ReleaseSnapshot{User: "ann", Path: last, Name: "0", Owner: "o"})
	for range 4 {
		s.tick()
	}
	if s.exists(last) {
		t.Error("a postponed clone got no turn in a whole round")
	}
}

func TestTickHasNoBudgetInFormat12(t *testing.T) {
	t.Parallel()
	s := newCrowdScene(t, 12)
	s.addHeldClones()
	s.tick()
	if n := s.tried(); n != crowdVolumes {
		t.Errorf("a Tick has tried %d clones, but version 0.9.0 tries all %d", n, crowdVolumes)
	}
}

func TestTickHasABudgetForDeferredDeletions(t *testing.T) {
	t.Parallel()
	s := newCrowdScene(t, budgetFormat)
	for i := range tickRecords + 1 {
		path := fmt.Sprint("/v", i)
		s.do(CreateVolume{User: "ann", Path: path, Size: gib}, CreateSnapshot{User: "ann", Path: path, Name: "s", UUID: uuid.New()},
			Delete{User: "ann", Path: path, Deferred: true})
	}
	free := func(path string) {
		s.do(DeleteSnapshot{User: "ann", Path: path, Name: "s"})
		(&scene{t: t, Trial: s.Trial}).purge()
	}

	last := fmt.Sprint("/v", tickRecords)
	free(last)
	s.tick()
	if !s.exists(last) {
		t.Error("one Tick has examined all volumes")
	}

	free("/v0")
	s.tick()
	if s.exists(last) {
		t.Error("the next Tick has not continued")
	}
	s.tick()
	if s.exists("/v0") {
		t.Error("the third Tick has not begun again")
	}
}
