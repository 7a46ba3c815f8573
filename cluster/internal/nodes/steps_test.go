package nodes

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
)

func (r *rig) execute(steps []Step, err error) {
	r.Helper()
	r.apply(nil, err)
	for _, step := range steps {
		r.apply(step.Command, nil)
	}
}

// maintainM3 starts a maintenance of m3, whose drive has chunkserver 3.
func (r *rig) maintainM3() {
	r.Helper()
	r.report(reportOf("m3", r.stores[2]))
	r.execute(r.view().Start(inventory.Job{Kind: inventory.Maintain, Name: "m3", Duration: time.Hour}))
	r.execute(r.view().Steps(), nil)
	r.wantMaintenance("on its own node", true)
}

func (r *rig) wantMaintenance(when string, want bool) {
	r.Helper()
	if got := r.view().chunkserver(3).Maintenance != 0; got != want {
		r.Errorf("%s, the drive is in maintenance: %v, want %v", when, got, want)
	}
}

// Format 7 leaves the drive in maintenance when the successor joins. The leader repairs that.
func TestSuccessorEndsMaintenance(t *testing.T) {
	for _, format := range []uint64{7, 8} {
		t.Run(fmt.Sprint("format ", format), func(t *testing.T) {
			r := newRigOfFormat(t, format)
			r.maintainM3()
			r.execute(r.view().node("m3").retire(fsm.SafeRemoval, true), nil)
			profile := fsm.Profile{Name: "m3", Roles: []string{"chunkserver"}, Addresses: []string{"m3"}}
			r.apply(fsm.CreateJoinToken{Profile: profile, Expires: 2, Replace: true}, nil)
			r.apply(fsm.EnrollMachine{Key: "key", Time: 1, Expires: 2}, nil)
			r.wantMaintenance("after the join", format < 8)
			r.execute(r.view().Steps(), nil)
			r.wantDrives("m1:c1 m2:c2 m3:1")

			r.report(reportOf("m3", r.stores[2]))
			r.execute(r.view().Steps(), nil)
			r.wantMaintenance("after its adoption", false)
			if steps := r.view().Steps(); len(steps) > 0 {
				t.Errorf("the leader continues with %+v", steps)
			}
		})
	}
}

func TestMovedDriveLeavesMaintenance(t *testing.T) {
	r := newRig(t)
	r.maintainM3()
	r.apply(fsm.RegisterChunkserver{Store: uuid.MustParse(r.stores[2]), Address: "m4:5585", Incarnation: 2, Pools: true}, nil)
	r.report(reportOf("m4", r.stores[2]))
	r.execute(r.view().Steps(), nil)
	r.wantMaintenance("on another node", false)
	if v := r.view(); !v.inMaintenance(v.node("m3")) {
		t.Error("the maintenance of m3 has ended")
	}
}
