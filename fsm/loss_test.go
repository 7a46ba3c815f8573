package fsm

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// counted is config with a replica count.
func counted(replicas int, epoch chunk.Epoch, members ...string) chunk.Copyset {
	set := config(epoch, members...)
	set.SetReplicaCount(replicas)
	return set
}

func TestReplicaCountSuccessors(t *testing.T) {
	t.Parallel()
	forgotten := counted(2, 1, "1:i")
	forgotten.Loss.Attachment = 7
	for name, tc := range map[string]struct {
		present, next chunk.Copyset
		ok            bool
	}{
		"one of two fails":              {counted(2, 1, "1:i", "2:i"), counted(2, 2, "1:i", "2:o"), true},
		"the stale one takes over":      {counted(2, 1, "1:i", "2:o"), counted(2, 2, "1:o", "2:i"), false},
		"lowered while blocked":         {counted(3, 1, "1:i", "2:i", "3:o"), counted(2, 2, "1:i", "2:o", "3:o"), true},
		"raised while a member resyncs": {counted(2, 1, "1:i", "2:i", "3:s"), counted(3, 2, "1:i", "2:i", "3:s"), false},
		"raised after the resync":       {counted(2, 1, "1:i", "2:i", "3:i"), counted(3, 2, "1:i", "2:i", "3:i"), true},
		"a loss is forgotten":           {forgotten, counted(2, 2, "1:i"), false},
	} {
		if err := checkFollows(tc.present, tc.next, Format); (err == nil) != tc.ok {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

// staleSince is when chunkserver 2 becomes stale in degraded.
var staleSince = uint64(time.Hour.Microseconds())

// degraded returns a cluster of n copysets with two replicas. In copyset 0, chunkserver 2 is out.
func degraded(t *testing.T, n int) *FSM {
	f := open(t)
	for i := range 2 {
		do(t, f, RegisterChunkserver{Store: id(uint64(500 + i)), Address: fmt.Sprint("n", i), Incarnation: 1})
	}
	var copysets []chunk.Copyset
	for i := range n {
		set := counted(2, 1, "1:i", "2:i")
		set.ID = chunk.CopysetID(i)
		copysets = append(copysets, set)
	}
	do(t, f, Upgrade{Format: Format}, CreatePool{Name: DefaultPool, Copysets: copysets},
		Reconfigure{Pool: DefaultPool, Time: staleSince, Copysets: []chunk.Copyset{counted(2, 2, "1:i", "2:o")}})
	return f
}

func TestAcceptLoss(t *testing.T) {
	t.Parallel()
	f := degraded(t, 1)
	do(t, f, CreateVolume{User: "ann", Path: "/a", Size: gib}, CreateVolume{User: "bob", Path: "/b", Size: gib},
		CreateSnapshot{User: "ann", Path: "/a", Name: "old", UUID: id(1), Time: 1},
		CreateSnapshot{User: "ann", Path: "/a", Name: "new", UUID: id(2), Time: staleSince + 1},
		Reserve{User: "bob", Path: "/b", Machine: "m", Device: "d", UUID: id(3)})
	writer := do(t, f, Attach{Path: "/a", Gateway: "g"}).(Grant).Attachment
	ended := func(a Attachment) bool { return ask(t, f, func(s *State) (bool, error) { return s.Ended(a), nil }) }

	lost := []chunk.ChunkserverID{1}
	refused(t, f, AcceptLoss{Lost: lost, Confirm: true, Successors: []Successor{{Epoch: 1, Chunkserver: 2}}}, Stale)
	refused(t, f, AcceptLoss{Confirm: true, Successors: []Successor{{Epoch: 2, Chunkserver: 2}}}, BadStatus)
	accept := AcceptLoss{Lost: lost, Successors: []Successor{{Epoch: 2, Chunkserver: 2, Incarnation: 1}}}
	want := LossReport{Copysets: []chunk.CopysetID{0}, Since: staleSince, Volumes: []AffectedVolume{{"/a", "ann", []string{"new"}}, {"/b", "bob", []string{}}}}
	before := dump(f)
	if diff := cmp.Diff(want, do(t, f, accept)) + cmp.Diff(before, dump(f)); diff != "" {
		t.Errorf("without confirmation (-want +got):\n%s", diff)
	}
	accept.Confirm = true
	if diff := cmp.Diff(want, do(t, f, accept)); diff != "" {
		t.Errorf("with confirmation (-want +got):\n%s", diff)
	}

	set := ask(t, f, func(s *State) (chunk.Copyset, error) { return s.AllCopysets()[0], nil })
	if set.Primary != 2 || set.Member(1).State != chunk.Out || set.Loss.Attachment <= writer.ID || set.Loss.Volume != 0 || !ended(writer) {
		t.Errorf("the copyset is %+v; attachment %d has ended: %v", set, writer.ID, ended(writer))
	}
	refused(t, f, Claim{Reservation: id(3), Gateway: "g"}, NotExist)
	do(t, f, Detach{Attachment: writer.ID})
	refused(t, f, Reattach{Attach: Attach{Path: "/a", Gateway: "g"}, Line: writer.ID}, Stale)
	if next := do(t, f, Attach{Path: "/a", Gateway: "g"}).(Grant).Attachment; next.ID < set.Loss.Attachment || ended(next) {
		t.Errorf("the next attachment, %d, is fenced by %+v", next.ID, set.Loss)
	}

	// The abandoned replica is no fallback.
	refused(t, f, AcceptLoss{Lost: []chunk.ChunkserverID{2}, Confirm: true, Successors: []Successor{{Epoch: 3, Chunkserver: 1}}}, BadStatus)
}

// Only volumes that have a chunk in a recreated copyset are damaged.
func TestRecreateSparesOtherVolumes(t *testing.T) {
	t.Parallel()
	const copysets = 256
	f := degraded(t, copysets)
	paths := make(map[bool]string) // by whether the volume has a chunk in copyset 0
	for i := 0; len(paths) < 2; i++ {
		v := do(t, f, CreateVolume{User: "ann", Path: fmt.Sprint("/", i), Size: gib}).(Volume)
		hit := false
		for index := range v.Layout.Chunks(v.Size) {
			hit = hit || chunk.Locate(v.Root, index, copysets) == 0
		}
		paths[hit] = v.Path
	}
	do(t, f, AcceptLoss{Lost: []chunk.ChunkserverID{1}, Recreate: true, Confirm: true, Successors: []Successor{{Epoch: 2, Chunkserver: 2}}})
	if !volume(t, f, paths[true]).Loss.Unreadable || volume(t, f, paths[false]).Loss != (VolumeLoss{}) {
		t.Errorf("%s should be damaged, and %s intact", paths[true], paths[false])
	}
	refused(t, f, Clone{User: "ann", Path: paths[true], Destination: "/c", UUID: id(1), Hidden: id(2)}, BadStatus)
	refused(t, f, Extend{User: "ann", Path: paths[false], Size: 1024 * gib}, BadStatus)
	do(t, f, Clone{User: "ann", Path: paths[false], Destination: "/c", UUID: id(1), Hidden: id(2), Lazy: true},
		Extend{User: "ann", Path: "/c", Size: 1024 * gib}, Delete{User: "ann", Path: paths[true]})
}
