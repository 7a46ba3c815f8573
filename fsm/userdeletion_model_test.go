package fsm

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A tenantModel lets three users build families of clones from each other's snapshots, while ann is deleted. The steps of
// that deletion interleave with their requests, with undos, with changes of leader and with restores of the metadata.
type tenantModel struct {
	*scene
	random *rand.Rand
	clock  uint64 // the present leader's reading
	counts map[string]int
}

func TestUserDeletionModel(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	seeds, counts := uint64(200), make(map[string]int)
	if tier.Short() {
		seeds = 30
	}

	for seed := range seeds {
		m := &tenantModel{scene: &scene{t: t, Trial: NewTrial(), cell: fmt.Sprint("seed ", seed)}, random: rand.New(rand.NewPCG(seed, 0)), counts: counts}
		m.newCluster()
		for range 120 {
			m.request()
		}
		for range 120 {
			m.event()
		}
		m.finish()
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}

	t.Logf("%d seeds: %v", seeds, counts)
	for _, name := range []string{"purged volumes", "flattened foreign clones", "undos", "canceled by a restore", "changes of leader in a purge"} {
		if counts[name] == 0 {
			t.Errorf("no seed has %s", name)
		}
	}
}

// try applies a command that the state may refuse, and reports whether it has succeeded.
func (m *tenantModel) try(c Command) bool {
	_, err := m.Apply(c)
	m.counts["commands"]++
	return err == nil
}

func pickOne[T any](random *rand.Rand, items []T) (item T) {
	if len(items) == 0 {
		return item
	}
	return items[random.IntN(len(items))]
}

func (m *tenantModel) newID() uuid.UUID { return id(1000 + m.applied) }

// request sends a random request of a user or an administrator.
func (m *tenantModel) request() {
	state, user := m.State(), pickOne(m.random, []string{"ann", "ann", "bob", "eve"})
	v, n := pickOne(m.random, slices.Collect(state.Volumes())), pickOne(m.random, all[Snapshot](state))
	name := fmt.Sprint("n", m.applied)
	path := join(pickOne(m.random, all[Directory](state)).Path, name)

	clone := Clone{User: user, Snapshot: n.UUID, Destination: path, Lazy: true, UUID: m.newID()}
	snapshot := CreateSnapshot{User: v.User, Path: v.Path, Name: name, UUID: m.newID()}
	m.try(pickOne(m.random, []Command{
		clone, clone, clone, clone, clone, snapshot, snapshot, snapshot,
		Clone{User: v.User, Path: v.Path, Destination: "/" + name, Lazy: true, UUID: m.newID(), Hidden: id(1<<32 + m.applied)},
		ShareSnapshot{User: n.User, UUID: n.UUID, All: true},
		ShareSnapshot{User: n.User, UUID: n.UUID, With: []string{"ann", "bob", "eve"}},
		CreateVolume{User: user, Path: path, Size: gib},
		CreateDir{User: user, Path: path},
		Delete{User: v.User, Path: v.Path, Deferred: m.random.IntN(2) == 0},
		DeleteSnapshot{User: n.User, UUID: n.UUID, Deferred: true},
		RestoreFile{User: Root, Path: v.Path},
		Rename{User: Root, Path: v.Path, Destination: path},
		ChangeOwner{Path: v.Path, Owner: user},
		Flatten{User: v.User, Path: v.Path},
		HoldSnapshot{User: n.User, UUID: n.UUID, Owner: "o", Time: sceneHour},
		Attach{Path: v.Path},
		Reserve{User: v.User, Path: v.Path, Machine: "m", Device: name, UUID: m.newID()},
		Claim{Reservation: pickOne(m.random, all[Reservation](state)).UUID},
	}))
}

// event plays a request, or some work or fault of the cluster.
func (m *tenantModel) event() {
	stage := m.State().account("ann").Deletion.Stage
	switch n := m.random.IntN(100); {
	case n < 35:
		m.request()
	case n < 45:
		m.try(DeleteUser{User: "ann", Clock: m.clock})
	case n < 48:
		if m.try(DisableUser{User: "ann", Clock: m.clock}) && stage != 0 {
			m.counts["undos"]++
		}
	case n < 58:
		m.clock += m.random.Uint64N(sceneRecycleTime)
	case n < 62:
		m.try(Tick{Clock: m.clock})
	case n < 67: // the next leader knows only the clock of the last Tick
		m.clock = m.State().Clock()
		if stage >= StagePurging {
			m.counts["changes of leader in a purge"]++
		}
	case n < 68:
		m.restore(stage)
	case n < 78:
		m.background()
	default:
		m.step()
	}
}

func (m *tenantModel) background() {
	m.fence()
	for _, id := range m.State().Flattening(0, math.MaxInt) {
		m.try(FlattenDone{Volume: id})
	}
	m.purge()
}

// belongings describes each volume and named snapshot of the users that want selects.
func (m *tenantModel) belongings(want func(user string) bool) (found []string) {
	for v := range m.State().Volumes() {
		if want(v.User) && !v.Purging {
			restorable := v.Trash != nil && !m.State().condemned(v)
			found = append(found, fmt.Sprint(v.ID, v.Path, v.User, v.Parent, v.Lineage, restorable))
		}
	}
	for _, n := range all[Snapshot](m.State()) {
		if want(n.User) && !n.Hidden {
			found = append(found, fmt.Sprint(n.UUID, n.Name, n.Status, n.Lineage))
		}
	}
	return found
}

// step advances the deletion, whether or not a step is due. It must change no data of another user, and none of ann's before its time.
func (m *tenantModel) step() {
	state := m.State()
	d := state.account("ann").Deletion
	mayPurge := d.Stage >= StagePurging || d.Stage == StageWaiting && max(m.clock, state.Clock()) >= d.PurgeAt
	spared := func(user string) bool { return user != "ann" || !mayPurge }
	before, owned, flattens := m.belongings(spared), len(state.volumesOf("ann")), len(state.Flattening(0, math.MaxInt))

	m.try(AdvanceUserDeletion{User: "ann", Clock: m.clock, Time: 1})
	m.counts["steps"]++
	m.counts["purged volumes"] += owned - len(state.volumesOf("ann"))
	m.counts["flattened foreign clones"] += len(state.Flattening(0, math.MaxInt)) - flattens

	if after := m.belongings(spared); !slices.Equal(before, after) {
		m.t.Errorf("a step has changed\n%v to\n%v", before, after)
	}
	for v := range state.Volumes() {
		if parent, exists := load[Snapshot](state, v.Parent[:]); v.Parent != uuid.Nil && (!exists || state.volume(parent.Volume).Purging) {
			m.t.Errorf("%s has lost its source", v.Path)
		}
	}
	if d.Stage != 0 && !state.BeingDeleted("ann") {
		m.counts["completed deletions"]++
		if left := remainsOf(state, "ann"); len(left) > 0 {
			m.t.Errorf("the name is free, but still has %v", left)
		}
	}
	if d.Stage != 0 {
		m.checkInvariants()
	}
}

// restore restores the metadata. No deletion may continue by itself afterward.
func (m *tenantModel) restore(stage DeletionStage) {
	m.do(Revive{Time: m.State().Renewal(0, 0), Chunkservers: 2, Restore: true}, AcceptRestoredAccess{})
	m.verify(chunk.Liveness{})
	for _, a := range m.State().Attachments() {
		m.do(Detach{Attachment: a.ID})
	}
	if stage != 0 {
		m.counts["canceled by a restore"]++
	}

	m.clock += 2 * sceneRecycleTime
	m.step()
	if m.State().BeingDeleted("ann") || stage != 0 && !m.State().Disabled("ann") {
		m.t.Error("the restore has left the deletion, or has enabled the user")
	}
}

// finish requires that the deletion ends once the recycle bin is empty.
func (m *tenantModel) finish() {
	m.try(DeleteUser{User: "ann", Clock: m.clock})
	for range 200 {
		m.clock += sceneRecycleTime
		m.step()
		m.background()
		if !m.State().BeingDeleted("ann") {
			break
		}
		for _, id := range m.State().Trashed() { // after a restore, they no longer expire
			if v := m.State().volume(id); v.User != "ann" {
				m.try(Delete{User: Root, Path: v.Path})
			}
		}
	}

	if m.refusal != nil || m.State().BeingDeleted("ann") {
		m.t.Errorf("the deletion waits for %q; refusal: %v", m.State().DeletionObstacle("ann"), m.refusal)
	}
}
