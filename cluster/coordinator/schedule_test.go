package coordinator

import (
	"fmt"
	"testing"
	"time"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// scheduled counts the snapshots that the system has made of a volume.
func (r *rig) scheduled(path string) (n int) {
	r.node.ReadLocal(func(s *fsm.State) error {
		_, n, _ = s.Snapshots(fsm.SnapshotFilter{Path: path, Made: true}, fsm.Page{})
		return nil
	})
	return n
}

// Each volume gets the snapshot that is due, once, also while it is written, across leader changes. One
// whose gateway is paused gets it when that is given up, and other volumes do not wait for that.
func TestScheduledSnapshotsAreTakenOnce(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, depose := r.lead()
		const volumes, hour = 3 * maxScheduled, 3600_000_000
		slow := r.gateway("slow")
		goOn := slow.stand()
		defer goOn()
		for i := range volumes {
			path := fmt.Sprint("/v", i)
			r.makeVolume(c, path, 0)
			if i < maxScheduled/2 {
				slow.write(t, path)
			}
			r.do(c, fsm.SetSchedule{User: fsm.Root, Time: now(), Path: path, Every: hour, Keep: "1d"})
		}
		taken := func() (n int) {
			for i := range volumes {
				n += r.scheduled(fmt.Sprint("/v", i))
			}
			return n
		}
		r.await("the snapshots of all volumes whose gateway answers", func() bool { return taken() == volumes-maxScheduled/2 })
		depose()
		c, _ = r.lead()
		r.do(c, fsm.SetSchedule{User: fsm.Root, Time: now(), Path: "/v20", Every: hour, Keep: "2d"})
		r.await("the others", func() bool { return taken() >= volumes })
		for i := range volumes {
			if n := r.scheduled(fmt.Sprint("/v", i)); n != 1 {
				t.Errorf("of volume %d there are %d snapshots", i, n)
			}
		}
	})
}

func TestLeaderPrunesALargeGroup(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, depose := r.lead()
		const members, kept = 64, 17
		for i := range members {
			r.makeVolume(c, fmt.Sprint("/v", i), 0)
			r.do(c, fsm.GroupVolume{User: fsm.Root, Path: fmt.Sprint("/v", i), Group: "g"})
		}
		last := fmt.Sprint("/v", members-1)

		r.do(c, fsm.SetSchedule{User: fsm.Root, Time: now(), Path: "/v0", Every: 60e6, Keep: fmt.Sprint(kept)})
		for minute := range uint64(kept + 3) {
			r.do(c, fsm.Extend{User: fsm.Root, Path: "/v0", Size: (100 + minute) << 30})
			<-time.After(time.Minute)
		}
		r.await("the retention", func() bool { return r.scheduled(last) == kept })

		r.do(c, fsm.RemoveSchedule{User: fsm.Root, Path: "/v0", Snapshots: true})
		depose()
		r.lead()
		r.await("the deletion of all sets", func() bool { return r.scheduled(last) == 0 })
	})
}
