package nodes

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

// rig is a leader of three machines, m1 to m3, with one drive each. The simulator of package fleet tests
// the course of the jobs.
type rig struct {
	*testing.T
	Tracker
	now    time.Time
	state  *fsm.Trial
	fleet  *fleet.Fleet
	stores []string
}

func newRig(t *testing.T) *rig { return newRigOfFormat(t, fsm.Format) }

func newRigOfFormat(t *testing.T, format uint64) *rig {
	r := &rig{T: t, now: time.Now(), state: fsm.NewTrial(), fleet: fleet.New(fleet.Config{Copies: 3, Copysets: 1, Patience: time.Minute})}
	r.fleet.Stir(r.now)
	r.apply(fsm.Upgrade{Format: format}, nil)
	for i := range 3 {
		r.register(i+1, 5585, 100, 900)
	}
	r.apply(r.fleet.NewPool(r.now))
	return r
}

func (r *rig) apply(c fsm.Command, err error) (value any) {
	r.Helper()
	if err == nil && c != nil {
		value, err = r.state.Apply(c)
	}
	if err != nil {
		r.Fatal(err)
	}
	r.fleet.Learn(r.now, r.state.State())
	return value
}

func (r *rig) register(machine, port int, used, free uint64) {
	host, store, session := fmt.Sprint("m", machine), uuid.New(), fleet.NewSession()
	cs := r.apply(fsm.RegisterChunkserver{Store: store, Address: fmt.Sprint(host, ":", port), Incarnation: 1, Pools: true}, nil).(fsm.Chunkserver)
	r.apply(fsm.LocateChunkserver{Chunkserver: cs.ID, Host: host}, nil)
	r.fleet.Register(r.now, session, cs, wire.Register{Host: host})
	r.fleet.Heartbeat(session, wire.Heartbeat{Used: used, Free: free})
	r.stores = append(r.stores, store.String())
}

// reportOf returns the report of a machine whose drive 1 has a store.
func reportOf(name, store string) inventory.Report {
	return inventory.Report{Name: name, Host: name, Address: name + ":5555", Drives: []inventory.Drive{{Number: 1, Store: store, Address: name + ":5585"}}}
}

func (r *rig) report(report inventory.Report) (changed bool) {
	c, err := r.Check(r.now, r.state.State(), r.fleet, inventory.Sender{Name: report.Name}, report)
	r.apply(c, err)
	r.Receive(r.now, report)
	return c != nil
}

func (r *rig) view() *View { return r.View(r.now, r.state.State(), r.fleet, nil) }

func (r *rig) wantDrives(want string) {
	r.Helper()
	var names []string
	for _, n := range r.view().Status().Nodes {
		for _, d := range n.Drives {
			names = append(names, d.Name)
		}
	}
	if got := strings.Join(names, " "); got != want {
		r.Errorf("the drives are %s, want %s", got, want)
	}
}

// want checks that a job is refused for a reason, or accepted if why is empty.
func (r *rig) want(job inventory.Job, why string) {
	r.Helper()
	if _, err := r.view().Start(job); (err == nil) != (why == "") || !strings.Contains(reason(err), why) {
		r.Errorf("%+v: got %v, want %q", job, err, why)
	}
}

func TestNamesOfDrives(t *testing.T) {
	r := newRig(t)
	r.wantDrives("m1:c1 m2:c2 m3:c3")
	if first, second := r.report(reportOf("m1", r.stores[0])), r.report(reportOf("m1", r.stores[0])); !first || second {
		t.Errorf("two equal reports change the metadata: %v, %v; want only the first", first, second)
	}
	r.Tracker = Tracker{} // a new leader
	r.wantDrives("m1:1 m2:c2 m3:c3")
	r.report(reportOf("m1", uuid.NewString()))
	r.wantDrives("m1:1 m1:c1 m2:c2 m3:c3")
}

func TestNodeActsOnlyForItself(t *testing.T) {
	r := newRig(t)
	r.report(reportOf("m1", r.stores[0]))
	if _, err := r.Check(r.now, r.state.State(), r.fleet, inventory.Sender{Name: "m2"}, reportOf("m1", r.stores[0])); err == nil {
		t.Error("the certificate of m2 reports for m1")
	}
	r.report(reportOf("m2", r.stores[2]))
	r.wantDrives("m1:1 m2:1 m2:c2 m3:c3")
	r.want(inventory.Job{Kind: inventory.Remove, Name: r.stores[2], Caller: "m2", AllowDegraded: true}, "only its own drives")
	r.want(inventory.Job{Kind: inventory.Remove, Name: "m1:1", Caller: "m1", AllowDegraded: true}, "")
}

func TestRemovalNeedsSpace(t *testing.T) {
	r, job := newRig(t), inventory.Job{Kind: inventory.Remove, Name: "m3:c3"}
	r.register(3, 5586, 0, 100)
	r.want(job, "too little space")
	r.register(3, 5587, 0, 200)
	r.want(job, "")
}

// Between its registration and its first heartbeat, a drive seems to have no space.
func TestViewAwaitsFirstHeartbeats(t *testing.T) {
	r := newRig(t)
	if !r.view().Complete() {
		t.Error("the view is incomplete after all heartbeats")
	}
	known := r.state.State().Chunkservers()[0]
	r.fleet.Register(r.now, fleet.NewSession(), known, wire.Register{})
	if r.view().Complete() {
		t.Error("the view is complete before a drive's first heartbeat")
	}
}

func TestStatusAgreesWithTheCheckOfARemoval(t *testing.T) {
	r := newRig(t)
	report := reportOf("m3", r.stores[2])
	report.Drives[0].State = inventory.Failed
	r.report(report)
	r.fleet.Close(r.fleet.Sessions()[3])
	want := func(why string) {
		t.Helper()
		r.want(inventory.Job{Kind: inventory.Remove, Name: "m3:1"}, why)
		if d := r.view().Status().Nodes[2].Drives[0]; d.Removable != (why == "") {
			t.Errorf("%+v, although the obstacle is %q", d, why)
		}
	}
	want("no other drive")
	r.register(1, 5586, 0, 900)
	want("share a machine")
	r.register(4, 5585, 0, 100)
	want("too little space")
	r.register(4, 5586, 0, 900)
	want("")
	r.fleet.Lose(3)
	r.Receive(r.now.Add(-time.Hour), report)
	for range 100 {
		r.now = r.now.Add(Silence / 50)
		r.fleet.Stir(r.now)
	}
	for _, s := range r.fleet.Sessions() {
		r.fleet.Hear(r.now, s)
	}
	if n := r.view().Status().Nodes[2]; !n.Retirable {
		t.Errorf("the dead node is not retirable: %+v", n)
	}
}

func TestEraseNeedsOtherReplicas(t *testing.T) {
	r := newRig(t)
	job := inventory.Job{Kind: inventory.Erase, Name: r.stores[0]}
	r.want(job, "")
	r.fleet.Close(r.fleet.Sessions()[2])
	r.want(job, "has 1 of 2 in-sync replicas")
	r.fleet.Close(r.fleet.Sessions()[1])
	r.want(job, "")
	r.fleet.Close(r.fleet.Sessions()[3])
	r.want(job, "has 0 of 1 in-sync replicas")
	r.want(inventory.Job{Kind: inventory.Erase, Name: uuid.NewString()}, "may be needed")
	r.want(inventory.Job{Kind: inventory.Remove, Name: "m1:c1", AllowDegraded: true}, "accept-loss")
}

func TestAdoptRefusesRemovedStore(t *testing.T) {
	r := newRig(t)
	unknown := inventory.Job{Kind: inventory.Adopt, Name: uuid.NewString()}
	r.fleet.Close(r.fleet.Sessions()[1])
	r.want(inventory.Job{Kind: inventory.Adopt, Name: r.stores[0]}, "")
	r.want(unknown, "was removed")
	r.fleet.Close(r.fleet.Sessions()[2])
	r.fleet.Close(r.fleet.Sessions()[3])
	r.want(unknown, "")
}

func TestRestartNeedsManager(t *testing.T) {
	r, job := newRig(t), inventory.Job{Kind: inventory.Restart}
	r.want(job, "systemctl restart")
	r.report(reportOf("m1", r.stores[0]))
	r.want(job, "no service manager")
}

func TestOutdatedUnits(t *testing.T) {
	r := newRig(t)
	report := reportOf("m1", r.stores[0])
	report.Outdated = []string{"localsnap-disks.service"}
	r.report(report)
	if got := r.view().Status().Nodes[0].Outdated; len(got) != 1 {
		t.Errorf("the outdated units are %q, want %q", got, report.Outdated)
	}
}

func TestUnusedDevices(t *testing.T) {
	r := newRig(t)
	report := reportOf("m1", r.stores[0])
	report.Unused = []inventory.UnusedDevice{{Size: 1 << 40}}
	r.report(report)
	if got := r.view().Status().Nodes[0].Unused; len(got) != 1 {
		t.Errorf("the unused devices are %v, want %v", got, report.Unused)
	}
}

func TestRetirementNeedsIdleGateway(t *testing.T) {
	r := newRig(t)
	r.register(4, 5585, 0, 1000)
	report := reportOf("m1", r.stores[0])
	report.Gateway = "g1"
	r.report(report)
	retire := func(name string) error {
		v := r.View(r.now, r.state.State(), r.fleet, []Gateway{{ID: "g1", Host: "m1"}, {ID: "g2", Host: "m2"}})
		v.CountAttachments(r.state.State())
		_, err := v.Start(inventory.Job{Kind: inventory.Retire, Name: name, AllowDegraded: true})
		return err
	}
	if err := retire("m1"); err != nil {
		t.Errorf("without attachments: %v", err)
	}
	r.apply(fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30}, nil)
	r.apply(fsm.Attach{Path: "/v", Gateway: "g1"}, nil)
	if err := retire("m1"); !strings.Contains(reason(err), "the gateway of m1 has 1 attachment:") {
		t.Errorf("with an attachment: got %v, want a refusal", err)
	}
	if err := retire("m2"); err != nil {
		t.Errorf("with an attachment on another node: %v", err)
	}
}

func TestCertificateCannotActForOtherNode(t *testing.T) {
	r := newRig(t)
	r.report(reportOf("m1", r.stores[0]))
	r.report(reportOf("m2", r.stores[1]))
	_, err := r.Check(r.now, r.state.State(), r.fleet, inventory.Sender{Name: "m2"}, reportOf("m1", r.stores[0]))
	if !strings.Contains(reason(err), "the certificate of m2 cannot report") {
		t.Errorf("a report of m2 for m1: got %v, want a refusal", err)
	}
	for _, name := range []string{"m1:1", "m1:c1", r.stores[0], "m3:c3"} {
		r.want(inventory.Job{Kind: inventory.Remove, Name: name, Caller: "m2", AllowDegraded: true}, "only its own drives")
		r.want(inventory.Job{Kind: inventory.Remove, Name: name, Caller: "m2", Cancel: true}, "only its own drives")
	}
}
