package measure

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/leadertest"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

func TestClassUsage(t *testing.T) {
	w := leadertest.New(t)
	var volumes []cluster.Footprint
	create := func(path string, bytes, replaced, growth uint64) {
		v := w.Must(t, fsm.CreateVolume{User: "ann", Path: path, Size: 1 << 30}).(fsm.Volume)
		volumes = append(volumes, cluster.Footprint{Volume: v.ID, Bytes: bytes, Replaced: replaced, Growth: growth})
	}
	reserve := func(path string, mark fsm.Mark) uuid.UUID {
		return w.Must(t, fsm.Reserve{User: "ann", Path: path, Machine: "m1", Device: path, Purpose: "/srv" + path, Mark: mark, UUID: uuid.New()}).(fsm.Reservation).UUID
	}
	create("/db", 900, 70, 5)
	w.Must(t, fsm.CreateSnapshot{User: "ann", Path: "/db", Name: "s", UUID: uuid.New(), MadeBy: fsm.ByBackup})
	create("/log", 300, 20, 250) // it has no snapshots, so its replaced blocks are garbage
	reserve("/log", "")
	create("/old", 40, 0, 0)
	w.Must(t, fsm.Delete{User: "ann", Path: "/old"})
	create("/restored", 30, 0, 30)
	restore := reserve("/restored", fsm.Restoring)
	w.Must(t, fsm.MarkVolume{User: "ann", Reservation: restore, Mark: fsm.Restoring})
	w.Must(t, fsm.PlanCopy{User: "ann", Reservation: restore, Bytes: 1 << 20})
	volumes = append(volumes, cluster.Footprint{Volume: 999, Bytes: 50}) // it was purged since

	var usage client.ClassUsage
	w.FSM.View(func(s *fsm.State) error {
		usage = classUsage(fakeLeader{lives: space.Lives{{From: 1}: 12}}, s, volumes)
		return nil
	})
	text := func(part client.UsagePart) string {
		s := fmt.Sprint(part.Bytes, " in ", part.Count)
		for _, v := range part.Volumes {
			s += fmt.Sprint("; ", v.File, "=", v.Bytes, v.Copy)
		}
		return s
	}
	got := []string{text(usage.Grown), text(usage.Largest), text(usage.Snapshots), text(usage.Trash), text(usage.Copies)}
	want := []string{
		"285 in 3; /log=250; /restored=30restore; /db=5",
		"1320 in 5; /db=900; /log=300; =50",
		"70 in 1; /db=70",
		"40 in 1; /RecycleBin/old-5=40",
		"49152 in 1; /restored=49152restore",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	log := client.VolumeUsage{File: "/log", User: "ann", Bytes: 250, Open: true, Machine: "m1", Purpose: "/srv/log"}
	if usage.Grown.Volumes[0] != log {
		t.Errorf("the log is described as %+v", usage.Grown.Volumes[0])
	}
}

func TestPoolIsFullAtTheMargin(t *testing.T) {
	w := leadertest.New(t)
	w.AddPools(t)
	w.FSM.View(func(s *fsm.State) error {
		for free, want := range map[uint64]uint64{100: 36, 63: 0} {
			disks := poolDisks(s, map[chunk.ChunkserverID]cluster.Presence{1: {Connected: true, Used: 900, Free: free, Margin: 64}})
			set := s.AllCopysets()[0]
			if got, full := writable([]chunk.Copyset{set}, disks), countCopyset(new(client.Pool), set, disks); got != want || full != (want == 0) {
				t.Errorf("with %d bytes free on its drive, the pool has %d free; full: %v", free, got, full)
			}
		}
		return nil
	})
}

// doctor advises mounting a volume only if it is not open.
func TestPlaceholderDoesNotOpenAVolume(t *testing.T) {
	w := leadertest.New(t)
	w.AddPools(t)
	v := w.Must(t, fsm.CreateVolume{User: "ann", Path: "/idle", Size: 1 << 30}).(fsm.Volume)
	w.Must(t, fsm.Revive{Time: uint64(leadertest.Epoch.UnixMicro()), Chunkservers: 1})

	w.FSM.View(func(s *fsm.State) error {
		if usage := volumeUsage(s, cluster.Footprint{Volume: v.ID}); usage.Open || usage.File != "/idle" {
			t.Errorf("the usage is %+v, want that of a closed volume", usage)
		}
		return nil
	})
}
