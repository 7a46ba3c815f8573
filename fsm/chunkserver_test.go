package fsm

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func TestChunkserversKeepTheirNumbers(t *testing.T) {
	t.Parallel()
	f := open(t)
	a := do(t, f, RegisterChunkserver{Store: id(1), Address: "a:1", Incarnation: 1}).(Chunkserver)
	b := do(t, f, RegisterChunkserver{Store: id(2), Address: "b:1", Incarnation: 1}).(Chunkserver)
	again := do(t, f, RegisterChunkserver{Store: id(1), Address: "c:1", Incarnation: 2, Capacity: 7}).(Chunkserver)
	if a.ID != 1 || b.ID != 2 || again != (Chunkserver{ID: 1, Store: id(1), Address: "c:1", Incarnation: 2, Capacity: 7}) {
		t.Errorf("chunkservers %+v, %+v, again %+v", a, b, again)
	}
	got := ask(t, f, func(s *State) ([]Chunkserver, error) { return s.Chunkservers(), nil })
	if diff := cmp.Diff([]Chunkserver{again, b}, got); diff != "" {
		t.Error(diff)
	}
}

// A chunkserver keeps its host and zone until it reports others.
func TestChunkserversAreLocated(t *testing.T) {
	t.Parallel()
	f := open(t)
	at := func(host, zone string) {
		t.Helper()
		if cs := ask(t, f, func(s *State) (Chunkserver, error) { return s.Chunkserver(1) }); cs.Host != host || cs.Zone != zone {
			t.Errorf("on %q in %q, want %q in %q", cs.Host, cs.Zone, host, zone)
		}
	}
	do(t, f, RegisterChunkserver{Store: id(1), Address: "a:1"})
	at("", "")
	do(t, f, LocateChunkserver{Chunkserver: 1, Host: "m", Zone: "z"}, RegisterChunkserver{Store: id(1), Address: "b:1"})
	at("m", "z")
	do(t, f, LocateChunkserver{Chunkserver: 1, Host: "n"})
	at("n", "")
	do(t, f, LocateChunkserver{Chunkserver: 1})
	at("", "")
}

func TestChunkserversLeave(t *testing.T) {
	t.Parallel()
	f := world(t)
	get := func(n chunk.ChunkserverID) Chunkserver {
		return ask(t, f, func(s *State) (Chunkserver, error) { return s.Chunkserver(n) })
	}
	spare := do(t, f, RegisterChunkserver{Store: id(503), Address: "n3:1", Incarnation: 1}).(Chunkserver)
	do(t, f, DrainChunkserver{Chunkserver: 1, Draining: true}, DrainChunkserver{Chunkserver: spare.ID, Draining: true}, DrainChunkserver{Chunkserver: spare.ID, Draining: true})
	do(t, f, RegisterChunkserver{Store: id(501), Address: "n1:2", Incarnation: 2})
	if !get(1).Draining || !get(spare.ID).Draining || get(2).Draining {
		t.Errorf("draining: %+v, %+v, %+v", get(1), get(2), get(spare.ID))
	}
	do(t, f, DrainChunkserver{Chunkserver: spare.ID})
	if get(spare.ID).Draining {
		t.Error("a drain was not canceled")
	}

	refused(t, f, RemoveChunkserver{Chunkserver: 1}, BadStatus)
	do(t, f, RemoveChunkserver{Chunkserver: spare.ID}, RemoveChunkserver{Chunkserver: spare.ID}) // idempotent
	refused(t, f, DrainChunkserver{Chunkserver: spare.ID, Draining: true}, NotExist)
	again := do(t, f, RegisterChunkserver{Store: id(503), Address: "n3:1", Incarnation: 1}).(Chunkserver)
	if again.ID <= spare.ID || again.Draining {
		t.Errorf("a store that was removed came back as %+v, was %+v", again, spare)
	}
	if err := f.Check(); err != nil {
		t.Error(err)
	}
}
