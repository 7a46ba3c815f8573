// Package nodes makes the metadata leader's decisions about machines and drives: which roles and
// drives form a node, whether an operator's job is safe, and what the job's next step is. Like package
// fleet, it has no goroutines, locks, clock or connections, and runs in that package's simulator.
//
// # Overview
//
// A [Tracker] holds what the leader has received in its term. With the metadata and the fleet, that
// gives a [View] (view.go). [View.Start] checks a job and returns the steps that record its intent
// (start.go, safety.go). [View.Steps] and [View.Orders] continue the recorded jobs (steps.go,
// restart.go). Package fleet moves the replicas and primaries.
//
// # Invariants
//
//   - The next step depends only on the metadata and on current reports, so a new leader continues
//     each job where the last one stopped.
//   - A step that can lower safety is checked again when it is due, and waits while it is unsafe.
//   - A node in maintenance or in a restart counts as down in each check.
//   - A node is told to forget a drive only when no copyset lists that drive.
//   - The caller serializes Start and Steps, from the View to the end of their steps.
package nodes

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

// Silence is how long a node may send no report before it no longer counts as up.
const Silence = 4 * time.Second

// maxError is the length, in bytes, to which the error of a drive or a node is cut.
const maxError = 400

// A Tracker is a leader's soft state about nodes. The zero value is ready for a new term.
type Tracker struct {
	Servers []Server // the metadata servers, as last polled

	reports map[string]received     // by node; bounded by the records in the metadata
	notices map[string]noted        // likewise
	control map[string]controlState // likewise
	peers   []inventory.Peer
	listed  time.Time // when peers was built
}

// Server is the state of a metadata server.
type Server struct {
	ID, Host, Version string
	Voter, Leader     bool
	Healthy           bool // it replies, and receives the leader's heartbeats
	CatchingUp        bool // it is a voter that cannot help to commit yet; see cluster.Member
}

// helpsQuorum reports whether the cluster can rely on the server to commit changes.
func (s *Server) helpsQuorum() bool { return s.Voter && s.Healthy && !s.CatchingUp }

// Gateway is a connected gateway.
type Gateway struct {
	ID, Version string
	Host        string        // empty for the leader's machine
	Silent      time.Duration // since its last heartbeat
}

type received struct {
	inventory.Report
	at time.Time
}

// Check returns the command that records a report, or nil if the metadata already agrees with it. It
// rejects a report for a name that belongs to another machine.
func (t *Tracker) Check(now time.Time, state *fsm.State, f *fleet.Fleet, from inventory.Sender, r inventory.Report) (fsm.Command, error) {
	if err := checkSender(state, from, r.Name); err != nil {
		return nil, err
	}
	known, _ := state.NodeRecord(r.Name)
	if known.Reports && known.Address != r.Address && f.Silent(now, t.reports[r.Name].at) <= Silence {
		return nil, refuse("the name %s belongs to the node at %s: give each node its own --id or --host", r.Name, known.Address)
	}
	if r.Network != nil && len(r.Network.Storage) > inventory.MaxStorageAddresses {
		return nil, refuse("node %.64q reports %d storage addresses; the limit is %d", r.Name, len(r.Network.Storage), inventory.MaxStorageAddresses)
	}
	c := fsm.RecordNode{NodeInfo: fsm.NodeInfo{
		Name: r.Name, Holder: from.Name, Host: r.Host, Address: r.Address, Version: r.Version,
		Server: r.Server, Gateway: r.Gateway, Metrics: r.Metrics, Manager: r.Manager, Reports: true,
	}}
	for _, d := range r.Drives {
		store, err := uuid.Parse(d.Store)
		if err != nil && d.Store != "" {
			return nil, refuse("drive %d of node %.64q has the invalid store %.64q", d.Number, r.Name, d.Store)
		}
		c.Drives = append(c.Drives, fsm.Drive{
			Number: d.Number, Store: store, Address: d.Address, Dir: d.Dir, Class: storedClass(d.Class),
			Device: d.Device, Model: d.Model, Serial: d.Serial, System: d.System,
			Error: shorten(d.Error),
		})
	}
	if changes, err := c.Changes(state); !changes {
		return nil, err
	}
	return c, nil
}

// checkSender returns an error unless a certificate may report for a node. An enrolled machine has the
// name in its certificate. Other certificates may be shared, and get each name that they use first.
func checkSender(state *fsm.State, from inventory.Sender, name string) error {
	machine, enrolled := state.Machine(from.Key)
	if machine.Revoked { // this kind makes the node release the cluster's address
		return &fsm.Error{Kind: fsm.NotOwner, Detail: fmt.Sprintf("machine %s is revoked", machine.Name)}
	}
	if from.Name == "" || from.Name == name {
		return nil
	}
	known, _ := state.NodeRecord(name)
	if known.Holder == from.Name {
		return nil
	}
	taken := slices.ContainsFunc(state.Machines(), func(m fsm.Machine) bool { return m.Name == name && !m.Revoked })
	if enrolled || taken || known.Holder != "" && !known.Retired() {
		return refuse("the certificate of %s cannot report for node %.64q", from.Name, name)
	}
	return nil
}

// Receive records the arrival of a report that the metadata agrees with.
func (t *Tracker) Receive(now time.Time, r inventory.Report) {
	if t.reports == nil {
		t.reports = make(map[string]received)
	}
	t.reports[r.Name] = received{r, now}
	delete(t.notices, r.Name)
}

func shorten(fault string) string {
	return strings.ToValidUTF8(fault[:min(len(fault), maxError)], "")
}

func storedClass(class string) string {
	if class == fsm.DefaultClass {
		return ""
	}
	return class
}

func refuse(format string, args ...any) error {
	return &fsm.Error{Kind: fsm.BadStatus, Detail: fmt.Sprintf(format, args...)}
}

// reason returns the text of an error that may be nil.
func reason(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
