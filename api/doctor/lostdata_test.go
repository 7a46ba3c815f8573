package doctor

import (
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// aged returns the findings of a check once the evidence has been the same for some time.
func aged(check string, e *Evidence, age time.Duration) []Finding {
	e.Watch = new(client.WatchReply)
	for name, value := range Assess(e).Observed {
		e.Watch.Observations = append(e.Watch.Observations, client.Observation{Name: name, Value: value, Age: uint64(age.Microseconds())})
	}
	return judgeBy(check, e)
}

func TestLostDataIsNamedByVolumeAndRange(t *testing.T) {
	t.Parallel()
	e := healthy()
	e.Fleet.Unreadable = []client.UnreadableRange{{File: "/a b", Offset: 8192, Length: 4096, Retained: true}, {File: "/c", Length: 4096}}
	if early := aged("lost-data", e, time.Second); len(early) != 2 || strings.Contains(early[0].Do, "accept-loss") || !strings.Contains(early[0].Why, "waiting is enough") {
		t.Errorf("after a second: %+v", early)
	}
	late := aged("lost-data", e, time.Hour)
	if len(late) != 2 || late[0].What != "volume /a b has unreadable data: 4.0 KiB at offset 8192" ||
		!strings.Contains(late[0].Do, "accept-loss --volume '/a b'") || strings.Contains(late[1].Do, "accept-loss") {
		t.Errorf("after an hour: %+v", late)
	}
}

func TestLostDataIsNotResolvedWhileADriveIsDown(t *testing.T) {
	t.Parallel()
	for connected, want := range map[bool]Status{true: Sound, false: Unknown} {
		e := healthy()
		e.Fleet.Chunkservers[0].Connected = connected
		e.Watch = &client.WatchReply{Open: []client.OpenEvent{{Key: "lost-data:/a"}}}
		var got []Status
		for _, s := range Assess(e).Subjects {
			if s.Key == "lost-data:/a" {
				got = append(got, s.Status)
			}
		}
		if len(got) != 1 || got[0] != want {
			t.Errorf("connected %v: the statuses are %v, want %v", connected, got, want)
		}
	}
}

func TestStoppedRemovalNamesTheVolume(t *testing.T) {
	t.Parallel()
	e := healthy()
	e.Fleet.Chunkservers[0].Draining, e.Fleet.Chunkservers[0].LastCopies = true, []string{"/a"}
	if found := judgeBy("last-copies", e); len(found) != 1 || !strings.HasSuffix(found[0].What, "/a") || !strings.Contains(found[0].Do, "drain 1 --confirm") {
		t.Errorf("found %+v", found)
	}
}

func TestNoFindingDeniesALoss(t *testing.T) {
	t.Parallel()
	for accepted, want := range map[bool]int{false: 2, true: 0} {
		e := healthy()
		e.Fleet.LossAccepted = accepted
		e.Fleet.Chunkservers[0].Search = &client.Search{Suspect: true}
		e.Fleet.Chunkservers[1].Connected = false
		denials := 0
		for _, s := range Assess(e).Subjects {
			denials += strings.Count(s.Why, "No data is lost")
			if accepted && strings.Contains(s.Title+s.What, "was repaired") {
				t.Errorf("found %+v", s)
			}
		}
		if denials != want {
			t.Errorf("accepted %t: %d findings say that no data is lost, want %d", accepted, denials, want)
		}
	}
}

// A drive that only lacks the blocks which another has corrupted is not at fault.
func TestMissingBlocksBlameNoDrive(t *testing.T) {
	t.Parallel()
	e := healthy()
	e.Fleet.Unreadable = []client.UnreadableRange{{File: "/a", Length: 4096}}
	e.Fleet.Chunkservers[0].Search = &client.Search{Left: 1}
	for _, s := range Assess(e).Subjects {
		if s.Key == corruptionKey(e.Fleet.Chunkservers[0]) && s.Status != Unknown {
			t.Errorf("found %+v", s)
		}
	}
}

func TestUnreadableCopyNeedsNoBackup(t *testing.T) {
	t.Parallel()
	e := healthy()
	e.Pools.Moves = []client.VolumeMove{{File: "/a", Pool: "fast"}}
	e.Fleet.Unreadable = []client.UnreadableRange{{File: "the unfinished copy of /a", CopyOf: "/a", Length: 4096, Retained: true}}
	if found := aged("lost-data", e, time.Hour); len(found) != 1 || !strings.HasSuffix(found[0].Do, "localsnap volume move /a --pool fast") {
		t.Errorf("found %+v", found)
	}
}
