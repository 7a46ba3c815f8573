package fsm

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// register returns the registration of chunkserver n by a version that supports pools.
func register(n uint64, class string) RegisterChunkserver {
	return RegisterChunkserver{Store: id(1000 + n), Address: "cs", Class: class, Pools: true}
}

// rangeOn returns n new copysets, beginning with ID first, that have one member.
func rangeOn(cs chunk.ChunkserverID, first chunk.CopysetID, n int, epoch chunk.Epoch) (copysets []chunk.Copyset) {
	for i := range chunk.CopysetID(n) {
		copysets = append(copysets, chunk.Copyset{ID: first + i, Epoch: epoch, Primary: cs, Members: []chunk.Member{{Chunkserver: cs, State: chunk.InSync}}})
	}
	return copysets
}

// twoPools returns a state with the default pool on chunkservers 1 to 3, in copysets 0 and 1, and
// the pool "fast" on chunkserver 4, in copysets 2 to 5.
func twoPools(t *testing.T) *FSM {
	f := open(t)
	do(t, f, InitCluster{Settings: DefaultSettings(id(1))}, Upgrade{Format: Format},
		register(1, ""), register(2, DefaultClass), register(3, ""), register(4, "ssd"),
		CreatePool{Name: DefaultPool, Copysets: rangeOn(1, 0, 2, 1)},
		AddPool{Name: "fast", Class: "ssd", Replicas: 1, Copysets: rangeOn(4, 2, 4, 1)})
	return f
}

func poolNamed(t *testing.T, f *FSM, name string) Pool {
	t.Helper()
	return ask(t, f, func(s *State) (Pool, error) { return s.Pool(name) })
}

func TestVolumesKeepTheirRange(t *testing.T) {
	t.Parallel()
	f := twoPools(t)
	do(t, f, CreateVolume{User: "ann", Path: "/old", Size: gib}, CreateVolume{User: "ann", Path: "/fast", Size: gib, Pool: "fast"},
		AddRange{Pool: DefaultPool, Copysets: rangeOn(1, 6, 8, 1)}, AddRange{Pool: "fast", Copysets: rangeOn(4, 14, 8, 1)},
		CreateVolume{User: "ann", Path: "/new", Size: gib},
		Clone{User: "ann", Path: "/old", Destination: "/old-clone", UUID: id(10), Hidden: id(11)},
		Clone{User: "ann", Path: "/fast", Destination: "/fast-clone", UUID: id(12), Hidden: id(13), Pool: "fast"})
	for path, want := range map[string]chunk.CopysetRange{
		"/old": {Count: 2}, "/old-clone": {Count: 2}, "/new": {First: 6, Count: 8}, "/fast": {First: 2, Count: 4}, "/fast-clone": {First: 2, Count: 4},
	} {
		v := volume(t, f, path)
		if got := ask(t, f, func(s *State) (chunk.CopysetRange, error) { return s.RangeOf(v), nil }); got != want {
			t.Errorf("%s is in copysets %v, want %v", path, got, want)
		}
	}
	for name, want := range map[string]uint64{DefaultPool: 3 * gib, "fast": 2 * gib} {
		if got := ask(t, f, func(s *State) (uint64, error) { return s.ProvisionedIn(name), nil }); got != want {
			t.Errorf("pool %s has provisioned %d bytes, want %d", name, got, want)
		}
	}
	refused(t, f, Clone{User: "ann", Path: "/fast", Destination: "/c", UUID: id(14), Hidden: id(15), Pool: DefaultPool}, Unsupported)
}

func TestPoolRefusals(t *testing.T) {
	t.Parallel()
	f := twoPools(t)
	do(t, f, CreateVolume{User: "ann", Path: "/v", Size: gib, Pool: "fast"}, AddPool{Name: "fast", Class: "ssd", Replicas: 1})
	next := rangeOn(1, 6, 2, 1)
	for _, c := range []struct {
		command Command
		want    Kind
	}{
		{AddPool{Name: "a b", Copysets: next}, InvalidArgument},
		{AddPool{Name: "-a", Copysets: next}, InvalidArgument},
		{AddPool{Name: "a", Class: "é", Copysets: next}, InvalidArgument},
		{AddPool{Name: "a", Replicas: 4, Copysets: next}, InvalidArgument},
		{AddPool{Name: "a", Copysets: rangeOn(1, 6, 3, 1)}, InvalidArgument},
		{AddPool{Name: "fast", Copysets: next}, Exists},
		{AddPool{Name: "a", Class: "ssd", Replicas: 2, Copysets: next}, BadStatus},
		{AddPool{Name: "a", Copysets: rangeOn(1, 4, 2, 1)}, Stale},
		{AddRange{Pool: "none", Copysets: next}, NotExist},
		{CreatePool{Name: "a", Copysets: rangeOn(1, 0, 2, 1)}, InvalidArgument},
		{SetPool{Name: "none", Replicas: 1}, NotExist},
		{SetPool{Name: DefaultPool, Replicas: 2}, BadStatus},
		{SetPool{Name: DefaultPool, Class: "ssd"}, BadStatus},
		{SetPool{Name: "fast", Replicas: 2}, BadStatus},
		{DeletePool{Name: DefaultPool}, Unsupported},
		{DeletePool{Name: "fast"}, BadStatus},
		{RegisterChunkserver{Store: id(1001), Address: "old version"}, Unsupported},
		{Reconfigure{Copysets: rangeOn(1, 6, 1, 2)}, NotExist},
	} {
		refused(t, f, c.command, c.want)
	}
}

func TestPoolsNeedUpgradedChunkservers(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, register(1, ""), register(2, ""), RegisterChunkserver{Store: id(1003), Address: "old version"})
	add := AddPool{Name: "a", Copysets: rangeOn(1, 2, 2, 1)}
	refused(t, f, add, BadStatus) // the default pool comes first
	do(t, f, CreatePool{Name: DefaultPool, Copysets: rangeOn(1, 0, 2, 1)})
	for _, c := range []Command{add, AddRange{Pool: DefaultPool, Copysets: add.Copysets}, SetPool{Name: DefaultPool, Replicas: 2, Confirm: true}} {
		refused(t, f, c, Unsupported)
	}
	do(t, f, register(3, ""), add)
}

func TestNewClusterKeepsSettingsOfDefaultPool(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, SetPool{Name: DefaultPool, Class: "ssd", Replicas: 1})
	refused(t, f, Revive{Time: 100, Chunkservers: 1}, BadStatus)
	do(t, f, register(1, "ssd"), CreatePool{Name: DefaultPool, Copysets: rangeOn(1, 0, 2, 1)})
	if diff := cmp.Diff(Pool{Name: DefaultPool, Class: "ssd", Replicas: 1, Ranges: []chunk.CopysetRange{{Count: 2}}}, poolNamed(t, f, DefaultPool)); diff != "" {
		t.Error(diff)
	}
}

func TestDeletedPoolRetiresItsIDs(t *testing.T) {
	t.Parallel()
	f := twoPools(t)
	do(t, f, Reconfigure{Copysets: append(rangeOn(1, 1, 1, 2), rangeOn(4, 3, 1, 2)...)}, DeletePool{Name: "fast"}, DeletePool{Name: "fast"})
	all := ask(t, f, func(s *State) ([]chunk.Copyset, error) { return s.AllCopysets(), nil })
	if diff := cmp.Diff([]chunk.Copyset{{ID: 2, Epoch: 3}, {ID: 3, Epoch: 3}, {ID: 4, Epoch: 3}, {ID: 5, Epoch: 3}}, all[2:]); diff != "" {
		t.Error(diff)
	}
	refused(t, f, AddPool{Name: "fast", Copysets: rangeOn(1, 2, 4, 1)}, Stale)
	do(t, f, RemoveChunkserver{Chunkserver: 4}, AddPool{Name: "fast", Copysets: rangeOn(1, 6, 4, 1)})
}

func TestRestoreReusesNoCopysetID(t *testing.T) {
	t.Parallel()
	f := twoPools(t)
	do(t, f, register(5, "hdd"), Revive{Time: 100, Chunkservers: 5})
	if p := poolNamed(t, f, "fast"); !p.Restored || !cmp.Equal(p.Holders, []chunk.ChunkserverID{4}) {
		t.Errorf("restored pool: %+v", p)
	}
	refused(t, f, SetPool{Name: "fast", Confirm: true}, BadStatus)
	do(t, f, register(1, ""), register(2, ""), register(3, ""), register(4, "ssd"),
		Reconfigure{Copysets: append(rangeOn(1, 0, 2, 101), rangeOn(4, 2, 4, 101)...)})
	refused(t, f, AddRange{Pool: DefaultPool, Copysets: rangeOn(1, 6, 2, 101)}, BadStatus)

	late := register(5, "hdd")
	late.End = 9
	do(t, f, late)
	refused(t, f, AddRange{Pool: DefaultPool, Copysets: rangeOn(1, 6, 2, 101)}, Stale)
	do(t, f, AddRange{Pool: DefaultPool, Copysets: rangeOn(1, 9, 2, 101)})
	unused := func() []Unused { return ask(t, f, func(s *State) ([]Unused, error) { return s.Unused(), nil }) }
	if diff := cmp.Diff([]Unused{{Range: chunk.CopysetRange{First: 6, Count: 3}}}, unused()); diff != "" {
		t.Error(diff)
	}
	do(t, f, DiscardCopysets{}, SetPool{Name: "fast", Confirm: true})
	if got := unused(); got[0].Epoch != 101 || poolNamed(t, f, "fast").Restored {
		t.Errorf("after the confirmations: %+v, %+v", got, poolNamed(t, f, "fast"))
	}
}

func TestLostAppliesToOnePool(t *testing.T) {
	t.Parallel()
	f := twoPools(t)
	do(t, f, Revive{Time: 100, Chunkservers: 6})
	refused(t, f, RemoveChunkserver{Lost: true, Pool: "none"}, NotExist)
	do(t, f, RemoveChunkserver{Lost: true, Pool: "fast"})
	for name, want := range map[string]int{DefaultPool: 6, "fast": 4} {
		ask(t, f, func(s *State) (any, error) {
			if _, awaited := s.Seeking(name); awaited != want || s.Lost(name) != (name == "fast") {
				t.Errorf("pool %s awaits %d chunkservers, want %d; lost: %v", name, awaited, want, s.Lost(name))
			}
			return nil, nil
		})
	}
}

// A confirmed move to a class on one machine is recorded even if the replicas are on one machine too.
// They may spread before they have moved.
func TestConfirmedClassIsRecorded(t *testing.T) {
	t.Parallel()
	f := twoPools(t)
	for n := range uint64(3) {
		do(t, f, register(5+n, "hdd"), LocateChunkserver{Chunkserver: chunk.ChunkserverID(5 + n), Host: "m1"})
	}
	do(t, f, SetPool{Name: DefaultPool, Class: "hdd", Confirm: true})
	if got := poolNamed(t, f, DefaultPool).Machines; got != 1 {
		t.Errorf("%d machines are accepted, want 1", got)
	}
}
