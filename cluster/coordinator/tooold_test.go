package coordinator

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/lease"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

// wantTooOld checks that an old process logs a refusal as an error, and that its operator learns the next step.
func wantTooOld(t *testing.T, what string, err error) {
	t.Helper()
	if !errors.Is(err, wire.ErrForeign) || !strings.Contains(err.Error(), cluster.ErrTooOld.Error()) {
		t.Errorf("%s: %v, want a refusal of its version", what, err)
	}
}

func TestCheckVersion(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		build             string
		capable, accepted bool
	}{
		{"0.13.0", true, false},
		{"0.9.3", true, false},
		{"0.14.0", true, true},
		{"0.15.0", true, true},
		{"1.0.0", true, true},
		{"", false, false},
		{"(devel)", false, false},
		{"(devel)", true, true},
		{"0.0.0-20270101000000-8bdc0088", true, true},
	} {
		if err := checkVersion("gateway", test.build, test.capable); (err == nil) != test.accepted {
			t.Errorf("%+v: %v", test, err)
		}
	}
}

func TestOldDriveLeavesNoRecord(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		r.lead()
		store := uuid.NewString()
		conn, err := wire.Dial(t.Context(), memnet.Dial, r.control, wire.Hello{Role: wire.RoleChunkserver, Session: store}, fakeChunkserver{r.pool})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		register := func(build string, rangeFences bool) error {
			return wire.Ask(t.Context(), conn, wire.KindRegister, wire.Register{Store: store, Address: "old", Build: build, RangeFences: rangeFences}, nil)
		}

		wantTooOld(t, "version 0.13.0", register("0.13.0", true))
		wantTooOld(t, "an early version without a number", register("", false))
		r.node.ReadLocal(func(s *fsm.State) error {
			if n := len(s.Chunkservers()); n != copies {
				t.Errorf("the metadata has %d drives, want %d", n, copies)
			}
			return nil
		})

		if err := register("0.14.0", true); err != nil {
			t.Errorf("after its upgrade: %v", err)
		}
	})
}

// A refused gateway keeps trying. That must not renew its lease, or no other gateway would get its volumes.
func TestOldGatewayLosesItsVolume(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		id := r.makeVolume(c, "/v", 0)
		run := uuid.New()
		granted, err := r.node.Apply(t.Context(), fsm.Attach{Path: "/v", Gateway: "g", Session: run}) // by an old leader
		if err != nil {
			t.Fatal(err)
		}
		held := wire.Held{Attachments: []uint64{granted.(fsm.Grant).Attachment.ID}, Build: "0.13.0", Admits: true}

		old, err := r.greetAs(run)
		if err != nil {
			t.Fatal(err)
		}
		wantTooOld(t, "its first request", wire.Ask(t.Context(), old, wire.KindHeld, held, nil))
		wantTooOld(t, "its heartbeat", wire.Ask(t.Context(), old, wire.KindRenew, wire.Renew{}, nil))
		old.Close()

		for range 2 * lease.Writer / time.Second {
			time.Sleep(time.Second)
			_, err := r.greetAs(run)
			wantTooOld(t, "its next connection", err)
		}

		r.gateway("new").write(t, "/v")
		if (diskGateways{rig: r, volume: fsm.Volume{ID: id}}).fences() == 0 {
			t.Error("the volume has a new writer, but the old one is not fenced")
		}

		upgraded := r.greet()
		if err := wire.Ask(t.Context(), upgraded, wire.KindHeld, wire.Held{Build: "0.14.0", Admits: true}, nil); err != nil {
			t.Errorf("the gateway's next process: %v", err)
		}
	})
}
