package coordinator

import (
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// A server of version 0.14.0 would stop at the entry, so it must not reach the log, not even beside the user's deletion.
func TestLeaderProposesNoStandbyOfADeletedUser(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r, _ := newRigIn(t, cluster.FloorFormat)
		l, err := newLeader(t.Context(), Config{Node: r.node, Log: slog.New(slog.DiscardHandler), Patience: time.Hour})
		if err != nil {
			t.Fatal(err)
		}

		for range 20 {
			owner, key := uuid.NewString(), fsm.RequestKey{User: fsm.Root, Key: uuid.NewString()}
			standby := fsm.CreateStandby{
				Reserve: fsm.Reserve{User: fsm.Root, Path: "/" + owner, Machine: "m", Device: "d", UUID: uuid.New()},
				Owner:   owner, Cluster: "c", Source: "s", Size: 1 << 30,
			}

			var deleting sync.WaitGroup
			deleting.Go(func() {
				if _, err := l.do(t.Context(), fsm.DeleteUser{User: owner}); err != nil {
					t.Error(err)
				}
			})
			_, concurrent := l.do(t.Context(), fsm.Once{RequestKey: key, Command: standby})
			deleting.Wait()
			if concurrent != nil {
				r.wantUnproposed(key, concurrent)
			}

			key.Key, standby.Reserve.Path = uuid.NewString(), "/later"
			_, later := l.do(t.Context(), fsm.Once{RequestKey: key, Command: standby})
			r.wantUnproposed(key, later)
		}
	})
}

// wantUnproposed checks the refusal for a deleted user. A proposed command would have left a receipt.
func (r *rig) wantUnproposed(key fsm.RequestKey, refusal error) {
	r.t.Helper()
	if !errors.As(refusal, new(*fsm.Error)) || !strings.Contains(refusal.Error(), "is being deleted") {
		r.t.Fatalf("the result is %v", refusal)
	}
	if err := r.node.ReadLocal(func(s *fsm.State) error { return s.CheckKey(fsm.Once{RequestKey: key}) }); err != nil {
		r.t.Fatalf("the command has reached the log: %v", err)
	}
}

func TestRefusedStepIsAFailingDuty(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		l, err := c.current()
		if err != nil {
			t.Fatal(err)
		}

		s := &scheduler{term: l.term}
		step := fsm.RefusedStep{Clock: 1, Step: "expire clone /a", Refusal: "it is protected"}
		if err := s.judgeStep(step); err == nil || err.Error() != "cannot expire clone /a: it is protected" {
			t.Errorf("a recent step gives %v", err)
		}
		r.do(c, fsm.Tick{Clock: 2 + refusedStepLife})
		if err := s.judgeStep(step); err != nil {
			t.Errorf("a step that has not been refused again gives %v", err)
		}
	})
}
