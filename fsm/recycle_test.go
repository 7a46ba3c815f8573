package fsm

import (
	"strings"
	"testing"

	"github.com/google/uuid"
)

func TestRecycleTime(t *testing.T) {
	t.Parallel()
	const hour, day = minRecycleTime, 24 * minRecycleTime
	m := &mover{T: t, f: twoPools(t)}
	m.do(InitCluster{Settings: DefaultSettings(uuid.New())})
	create := func(path string) Command { return CreateVolume{User: "ann", Path: path, Size: gib} }
	trashed := func() (paths []string) {
		m.view(func(s *State) {
			for _, id := range s.Trashed() {
				paths = append(paths, s.volume(id).Path)
			}
		})
		return paths
	}
	// advance does what the leader does at a time.
	advance := func(clock uint64) { m.do(Tick{Clock: clock}, ExpireTrash{Clock: clock - hour}) }

	refused(t, m.f, SetCluster{RecycleTime: hour - 1}, InvalidArgument)
	refused(t, m.f, SetCluster{RecycleTime: 91 * day}, InvalidArgument)
	m.do(SetQuota{User: "ann", Quota: 2 * gib}, create("/before"), create("/after"), Delete{User: "ann", Path: "/before"})
	m.do(SetCluster{RecycleTime: 7 * day}, Delete{User: "ann", Path: "/after"}, SetCluster{RecycleTime: hour})
	m.do(create("/a"), create("/b"), Delete{User: "ann", Path: "/b"}) // nothing counts in its first hour

	advance(2 * hour)
	kept := trashed()
	if len(kept) != 1 || !strings.HasPrefix(kept[0], "/RecycleBin/after-") {
		t.Fatalf("after two hours, the recycle bin has %q", kept)
	}
	refused(t, m.f, create("/b"), OverQuota)
	m.view(func(s *State) {
		if err := s.checkQuota("ann", gib); err == nil || !strings.Contains(err.Error(), kept[0]) {
			t.Errorf("the refusal does not name the deleted volume: %v", err)
		}
	})
	m.do(RestoreFile{User: "ann", Path: kept[0]}) // it does not count twice

	m.do(SetCluster{RecycleTime: 7 * day}, Delete{User: "ann", Path: "/after"})
	advance(7*day + hour)
	if len(trashed()) != 1 {
		t.Error("a volume was purged early")
	}
	advance(7*day + 3*hour)
	m.do(create("/b"))
}
