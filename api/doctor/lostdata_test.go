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
