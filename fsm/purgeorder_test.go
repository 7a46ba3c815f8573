package fsm

import (
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/mutants"
)

// TestModel checks the opposite: that a correct order passes in all later states.
func TestWrongPurgeOrdersFail(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format})
	other := do(t, f, CreateVolume{User: "ann", Path: "/other", Size: gib}).(Volume)
	v := do(t, f, CreateVolume{User: "ann", Path: "/v", Size: gib}).(Volume)
	do(t, f, CreateSnapshot{User: "ann", Path: "/v", Name: "keep", UUID: uuid.UUID{1}})

	for name, spoil := range map[string]func(*PurgeOrder){
		"":                  func(*PurgeOrder) {},
		"another volume":    func(o *PurgeOrder) { o.Volume, o.UpTo = other.ID, 1 },
		"an unknown volume": func(o *PurgeOrder) { o.Volume = 99 },
		"other copysets":    func(o *PurgeOrder) { o.Copysets.First++ },
		"a higher UpTo":     func(o *PurgeOrder) { o.UpTo++ },
		"a deletion":        func(o *PurgeOrder) { o.Views, o.UpTo = nil, chunk.MaxSeq },
		"no head":           func(o *PurgeOrder) { o.Views = slices.Delete(o.Views, 0, 1) },
		"no snapshot":       func(o *PurgeOrder) { o.Views = o.Views[:1] },
		"a flipped bit":     func(o *PurgeOrder) { o.Views[1][18] ^= 2 }, // in the end of its lineage
		"a tombstone":       func(o *PurgeOrder) { o.Tombstone.Successor = other.ID },
	} {
		err := f.View(func(s *State) error {
			job, err := s.Purge(v.ID)
			if err != nil {
				t.Fatal(err)
			}
			order := job.Order(s.RangeOf(v))
			spoil(&order)
			return s.CheckPurge(order)
		})
		if correct := name == ""; correct != (err == nil) {
			t.Errorf("an order with %q: %v", name, err)
		}
	}
}

func TestTargetOfMoveIsNotPurged(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	check := func(s *State) error {
		job, err := s.Purge(m.Target)
		if err != nil {
			t.Fatal(err)
		}
		return s.CheckPurge(job.Order(s.RangeOf(job.Volume)))
	}
	if m.f.View(check) == nil {
		t.Error("an order passes during the move")
	}

	m.do(CancelMove{Path: "/v"})
	if err := m.f.View(check); err != nil {
		t.Errorf("after the move was canceled: %v", err)
	}
}

func TestPurgeMutants(t *testing.T) {
	const wrong, file = "TestWrongPurgeOrdersFail", "purgeorder.go"
	mutants.Hunt{Args: []string{"-rapid.nofailfile", "-rapid.shrinktime=0"}}.Catch(t, []mutants.Mutant{
		{Name: "any copysets", By: wrong, File: file, Old: "o.Copysets != s.RangeOf(v)", New: "false"},
		{Name: "any UpTo", By: wrong, File: file, Old: "o.UpTo > own.UpTo", New: "false"},
		{Name: "any tombstone", By: wrong, File: file, Old: "case buries &&", New: "case false && buries &&"},
		{Name: "any views", By: wrong, File: file, Old: "if !kept[", New: "if false && !kept["},
		{Name: "a move's target", By: "TestTargetOfMoveIsNotPurged", File: file, Old: "v.IsTarget() && !v.Purging", New: "false"},
		{Name: "newer views fail", By: "TestModel", File: file, Old: "Freeze(o.UpTo)", New: "Freeze(own.UpTo)"},
	})
}

// checkOrders verifies that the purges in progress still pass, whatever has happened since they began.
func (p *player) checkOrders(s *State) error {
	for _, job := range p.purges {
		if _, gone := s.VolumeByID(job.Volume.ID); gone != nil {
			continue
		}
		if err := s.CheckPurge(job.Order(s.RangeOf(job.Volume))); err != nil {
			return err
		}
	}
	return nil
}
