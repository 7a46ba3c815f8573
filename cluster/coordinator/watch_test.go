package coordinator

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

// A chunkserver is removed when it is sure that it does not run: a new leader has yet
// to hear of those that do.
func TestOnlyStoppedChunkserversAreRemoved(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		if _, err := c.Do(t.Context(), fsm.RemoveChunkserver{Chunkserver: 1}); err == nil || !strings.Contains(err.Error(), "connected") {
			t.Errorf("a connected one: %v", err)
		}
		// It has registered with another leader before.
		cs, err := r.node.Apply(t.Context(), fsm.RegisterChunkserver{Store: uuid.New(), Address: "fake", Incarnation: 1})
		if err != nil {
			t.Fatal(err)
		}
		remove := fsm.RemoveChunkserver{Chunkserver: cs.(fsm.Chunkserver).ID}
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if _, err := c.Do(ctx, remove); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("one that may run: %v", err)
		}
		leading, err := c.current()
		if err != nil {
			t.Fatal(err)
		}
		leading.chunkservers.lose(remove.Chunkserver)
		r.do(c, remove)
	})
}

// A duplicate has superseded the session of a chunkserver, and has exited. The original would resume
// its session after the removal, and never register again.
func TestSupersededChunkserverIsNotRemoved(t *testing.T) {
	t.Parallel()
	cs := newChunkservers(nil, fleet.Config{})
	original, duplicate := fleet.NewSession(), fleet.NewSession()
	for _, s := range []*fleet.Session{original, duplicate} {
		cs.fleet.Register(time.Now(), s, fsm.Chunkserver{ID: 1}, wire.Register{})
	}
	cs.sessions[original] = &chunkserver{Session: original}
	cs.fleet.Close(duplicate)
	cs.fleet.Lose(1)
	if err := cs.awaitGone(t.Context(), 1); err == nil {
		t.Error("the chunkserver counts as gone")
	}
}

// The leader rejects the duplicate of a live chunkserver, and restores the address of one whose
// registration was overwritten.
func TestDuplicateChunkserver(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		r.lead()
		store := uuid.New()
		register := func(address string, run chunk.Incarnation) (cs wire.Registered, err error) {
			conn, err := wire.Dial(t.Context(), memnet.Dial, r.control, wire.Hello{Role: wire.RoleChunkserver, Session: address}, fakeChunkserver{r.pool})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(conn.Close)
			err = wire.Ask(t.Context(), conn, wire.KindRegister, wire.Register{Store: store.String(), Address: address, Incarnation: run, RangeFences: true}, &cs)
			return cs, err
		}
		var original wire.Registered
		r.await("the duplicate to be rejected", func() bool { // a slow machine makes the original look silent
			var err error
			store = uuid.New()
			if original, err = register("original", 1); err != nil {
				t.Fatal(err)
			}
			_, err = register("copy", 2)
			return errors.Is(err, wire.ErrDuplicate)
		})
		if _, err := r.node.Apply(t.Context(), fsm.RegisterChunkserver{Store: store, Address: "copy", Incarnation: 2}); err != nil {
			t.Fatal(err)
		}
		r.await("the original address to be restored", func() bool {
			var cs fsm.Chunkserver
			err := r.node.ReadLocal(func(s *fsm.State) (err error) {
				cs, err = s.Chunkserver(original.Chunkserver)
				return err
			})
			return err == nil && cs.Address == "original" && cs.Incarnation == 1
		})
	})
}
