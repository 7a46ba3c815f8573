package nodes

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/hosts"
)

// A View is the cluster at one moment, grouped by node. It shares nothing mutable with its sources.
type View struct {
	now     time.Time
	clock   uint64           // the cluster clock
	nodes   []*node          // sorted by name
	records []fsm.NodeRecord // also of the nodes that are gone
	servers []Server
	restart fsm.Restart
	address fsm.Address

	chunkservers map[chunk.ChunkserverID]*chunkserver
	forecast     *fleet.Forecast
	pools        []fsm.Pool
	copysets     []chunk.Copyset // those with members
	restoring    bool            // after a metadata restore, the locations of some replicas are unknown
	unaccepted   bool            // the operator may still restore other metadata, which knows other copysets
}

// A node is a recorded node, or the roles that share a host.
type node struct {
	fsm.NodeRecord
	report   *inventory.Report // nil unless one has arrived within Silence
	up       bool
	drives   []*drive
	server   *Server
	gateways []string
	attached int // attachments of those gateways; see CountAttachments

	silent          time.Duration     // since its last report, or since this leader began to listen
	notice          *inventory.Notice // nil unless one has arrived within noticeLife, and no report since
	clockOffset     *time.Duration    // nil if unknown
	gatewayResponds bool              // the gateway that it has reported does
}

// A drive has a record in its node, a chunkserver, or both.
type drive struct {
	fsm.Drive
	recorded bool
	node     *node
	cs       *chunkserver
}

type chunkserver struct {
	fsm.Chunkserver
	drive *drive

	connected, present bool
	failed             bool // it is known to be down, which a new leader cannot know at once
	measured           bool // it has sent a heartbeat in this session
	incarnation        chunk.Incarnation
	version, medium    string
	used, free         uint64
	occupied           uint64 // see wire.Heartbeat.Occupied
	full               bool   // it is in its margin, or accepts no new data
	behind             []chunk.CopysetID
	lastCopy, kept     bool // see fleet.LastCopy
	replicas           int
}

// View returns the current view.
func (t *Tracker) View(now time.Time, state *fsm.State, f *fleet.Fleet, gateways []Gateway) *View {
	v := &View{
		now: now, clock: f.Clock(now), servers: t.Servers, restart: state.Restart(), pools: state.AllPools(),
		restoring: !state.Settled() || len(f.Orphans()) > 0, unaccepted: state.Unaccepted(), forecast: f.Forecast(now), address: state.Address(),
	}
	v.records = state.NodeRecords()
	for _, record := range v.records {
		n := &node{NodeRecord: record, silent: f.Silent(now, t.reports[record.Name].at)}
		n.up = record.Reports && !record.Retired() && n.silent <= Silence
		t.addMessages(now, n)
		for _, d := range record.Drives {
			n.drives = append(n.drives, &drive{Drive: d, recorded: true, node: n})
		}
		v.nodes = append(v.nodes, n)
	}
	machines := slices.DeleteFunc(state.Machines(), func(m fsm.Machine) bool { return m.Revoked })
	v.addChunkservers(state.Chunkservers(), f, machines)
	v.addServers(machines)
	v.addGateways(gateways, machines)
	for _, n := range v.nodes {
		n.drives = slices.DeleteFunc(n.drives, (*drive).gone)
	}
	v.nodes = slices.DeleteFunc(v.nodes, (*node).gone)
	slices.SortFunc(v.nodes, func(a, b *node) int { return cmp.Compare(a.Name, b.Name) })
	return v
}

// Complete reports whether each drive has reported its space, or is known to be down. A new leader needs a moment
// for that, and would meanwhile refuse jobs for lack of space or of replicas.
func (v *View) Complete() bool {
	for _, cs := range v.chunkservers {
		if !cs.measured && !cs.failed {
			return false
		}
	}
	return true
}

// gone reports whether only the record of a drive is left.
func (d *drive) gone() bool {
	return d.cs == nil && (d.Former || d.Removal != fsm.NoRemoval && d.node.report == nil)
}

// gone reports whether only the record of a node is left.
func (n *node) gone() bool {
	if n.up || n.server != nil || len(n.drives) > 0 {
		return false
	}
	return n.Retired() || !n.Reports && n.Retirement == nil
}

func (v *View) addChunkservers(records []fsm.Chunkserver, f *fleet.Fleet, machines []fsm.Machine) {
	presences := f.Presences(v.now)
	v.chunkservers = make(map[chunk.ChunkserverID]*chunkserver, len(records))
	for _, record := range records {
		p := presences[record.ID]
		cs := &chunkserver{Chunkserver: record, present: p.Present, behind: p.Behind}
		cs.failed = f.Failed(v.now, record.ID) || !p.Present && record.Away != 0
		if p.Session != nil {
			cs.connected, cs.incarnation, cs.version = true, p.Chunkserver.Incarnation, p.Said.Build
			cs.used, cs.free, cs.medium = p.Sign.Used, p.Sign.Free, p.Said.Medium
			cs.occupied = p.Sign.Occupied()
			cs.full = p.Sign.Full || p.Sign.Free < p.Sign.Margin
			cs.measured = p.Sign.Full || cs.free > 0
		}
		d := v.claimant(cs)
		if d == nil {
			host := hosts.Of(cs.Address)
			n := v.nodeAt(cmp.Or(cs.Host, host), host, machines)
			d = &drive{node: n}
			n.drives = append(n.drives, d)
		}
		d.cs, cs.drive, v.chunkservers[cs.ID] = cs, d, cs
		d.node.up = d.node.up || !cs.failed
		d.node.Version = cmp.Or(d.node.Version, cs.version)
	}
	for _, last := range f.LastCopies() {
		if cs := v.chunkservers[last.Chunkserver]; cs != nil {
			cs.lastCopy, cs.kept = true, cs.kept || last.Kept
		}
	}
	for _, config := range f.Copysets() {
		if len(config.Members) > 0 {
			v.copysets = append(v.copysets, config)
		}
		for _, m := range config.Members {
			v.chunkserver(m.Chunkserver).replicas++
		}
	}
}

// chunkserver returns a member. The fleet may still list one that the metadata has just removed.
func (v *View) chunkserver(id chunk.ChunkserverID) *chunkserver {
	if cs := v.chunkservers[id]; cs != nil {
		return cs
	}
	return &chunkserver{drive: &drive{node: new(node)}}
}

// claimant returns the recorded drive of a chunkserver, or nil. A store that has moved to another node
// is in two records, and belongs to the one at whose address it last registered. A drive that has been
// missing since its node first reported is known only by its address.
func (v *View) claimant(cs *chunkserver) (best *drive) {
	var strongest []int
	for _, n := range v.nodes {
		for _, d := range n.drives {
			there := d.Address == cs.Address
			byStore := d.Store == cs.Store && (there || !cs.connected)
			byAddress := d.Store == uuid.Nil && d.Error != "" && there && !d.Former
			if d.cs != nil || !byStore && !byAddress {
				continue
			}
			// The first criterion in which two claims differ decides.
			claim := []int{count(d.Store == cs.Store), count(there), count(!d.Former), count(n.report != nil)}
			if slices.Compare(claim, strongest) > 0 {
				best, strongest = d, claim
			}
		}
	}
	return best
}

// nodeAt returns the node of a role that no node reports, given the name of its host and the host of
// its address. A new node is named after the enrolled machine with that address, if there is one.
func (v *View) nodeAt(host, address string, machines []fsm.Machine) *node {
	name := host
	if i := slices.IndexFunc(machines, func(m fsm.Machine) bool { return slices.Contains(m.Addresses, address) }); i >= 0 {
		name = machines[i].Name
	}
	if n := v.find(func(n *node) bool { return n.Name == name || n.Host == host && !n.Retired() }); n != nil {
		return n
	}
	n := &node{NodeRecord: fsm.NodeRecord{NodeInfo: fsm.NodeInfo{Name: name, Host: host, Address: address}}}
	v.nodes = append(v.nodes, n)
	return n
}

func (v *View) addServers(machines []fsm.Machine) {
	for i := range v.servers {
		s := &v.servers[i]
		n := v.find(func(n *node) bool { return n.Server == s.ID && hosts.Of(n.Address) == s.Host })
		if n == nil {
			n = v.find(func(n *node) bool { return !n.Reports && n.Server == "" && n.Address == s.Host })
		}
		if n == nil {
			n = v.nodeAt(s.ID, s.Host, slices.DeleteFunc(slices.Clone(machines), func(m fsm.Machine) bool { return m.Name != s.ID }))
		}
		n.server, n.Server, n.Version = s, s.ID, cmp.Or(n.Version, s.Version)
		n.up = n.up || s.Healthy && !n.Reports // a poll is older than a report
	}
}

func (v *View) addGateways(gateways []Gateway, machines []fsm.Machine) {
	for _, g := range gateways {
		n := v.find(func(n *node) bool { return n.Gateway == g.ID })
		if n != nil {
			n.gatewayResponds = g.Silent <= Silence
		}
		if n == nil {
			n = v.find(func(n *node) bool { return g.Host == "" && n.leads() || g.Host == hosts.Of(n.Address) })
		}
		if n == nil && g.Host != "" {
			n = v.nodeAt(g.Host, g.Host, machines)
			n.up = true
		}
		if n != nil {
			n.gateways, n.Gateway, n.Version = append(n.gateways, g.ID), cmp.Or(n.Gateway, g.ID), cmp.Or(n.Version, g.Version)
		}
	}
}

// CountAttachments adds the attachments to the view, which the retirement of a node depends on. It is
// separate because it reads all of them.
func (v *View) CountAttachments(state *fsm.State) {
	held := make(map[string]int)
	for a := range state.AttachmentsFrom(0) {
		held[a.Gateway]++
	}
	for _, n := range v.nodes {
		for _, id := range n.gateways {
			n.attached += held[id]
		}
	}
}

// find returns the first node that matches, or nil.
func (v *View) find(matches func(*node) bool) *node {
	if i := slices.IndexFunc(v.nodes, matches); i >= 0 {
		return v.nodes[i]
	}
	return nil
}

func (v *View) node(name string) *node { return v.find(func(n *node) bool { return n.Name == name }) }

// Up reports whether the named node responds.
func (v *View) Up(name string) bool {
	n := v.node(name)
	return n != nil && n.up
}

func (n *node) leads() bool { return n.server != nil && n.server.Leader }

func (n *node) retiring() bool { return n.Retirement != nil && !n.Retirement.Done }

func (v *View) inMaintenance(n *node) bool { return n.Maintenance > v.clock }

func (v *View) restarting(n *node) bool { return v.restart.Running() && v.restart.Current == n.Name }

// chunkserverIDs returns the IDs of a node's chunkservers.
func (n *node) chunkserverIDs() (ids []chunk.ChunkserverID) {
	for _, d := range n.drives {
		if d.cs != nil {
			ids = append(ids, d.cs.ID)
		}
	}
	return ids
}

func (d *drive) name() string {
	if d.Number == 0 {
		return d.alias()
	}
	return fmt.Sprintf("%s:%d", d.node.Name, d.Number)
}

// alias returns the name that a drive has through its chunkserver, or "" if it has none.
func (d *drive) alias() string {
	if d.cs == nil {
		return ""
	}
	return fmt.Sprintf("%s:c%d", d.node.Name, d.cs.ID)
}

func (d *drive) store() uuid.UUID {
	if d.cs != nil {
		return d.cs.Store
	}
	return d.Store
}

// removal returns the intent for a drive. Its record takes precedence: a store that is being removed
// stays when another node adopts it.
func (d *drive) removal() fsm.Removal {
	if d.recorded {
		return d.Removal
	}
	return d.cs.Removal
}

// reported returns a drive as its node has just reported it, or nil.
func (d *drive) reported() *inventory.Drive {
	if d.node.report == nil || !d.recorded || d.Former {
		return nil
	}
	drives := d.node.report.Drives
	if i := slices.IndexFunc(drives, func(r inventory.Drive) bool { return r.Number == d.Number }); i >= 0 {
		return &drives[i]
	}
	return nil
}

// count returns 1 for true and 0 for false.
func count(so bool) int {
	if so {
		return 1
	}
	return 0
}
