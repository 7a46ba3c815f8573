package fsm

import (
	"cmp"
	"slices"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A node describes itself and its drives to the leader, which records the description whenever it
// changes. So the names and the last errors outlive a dead machine. The records also hold the intent
// of the operator's jobs (nodejob.go).

// Limits of the records of nodes.
const (
	maxNodes     = maxMachines
	maxDrives    = 128 // that a node reports
	maxNodeField = 512 // bytes of each text
)

// NodeRecord is the record of a machine. One that does not report has a record only for a job.
type NodeRecord struct {
	NodeInfo
	Drives  []Drive `json:",omitempty"`
	Highest int     `json:",omitempty"` // of the numbers that its drives have had

	Maintenance uint64      `json:",omitempty"` // cluster clock time at which its maintenance ends
	Retirement  *Retirement `json:",omitempty"`
}

// NodeInfo is what a node reports about itself. See inventory.Report.
type NodeInfo struct {
	Name    string
	Holder  string `json:",omitempty"` // name in the certificate with which it reports
	Host    string `json:",omitempty"`
	Address string `json:",omitempty"`
	Version string `json:",omitempty"`
	Server  string `json:",omitempty"`
	Gateway string `json:",omitempty"`
	Metrics string `json:",omitempty"`
	Manager string `json:",omitempty"`
	Reports bool   `json:",omitempty"` // otherwise the leader has derived the other fields
}

// Drive is the record of a node's drive. See inventory.Drive.
type Drive struct {
	Number  int       `json:",omitempty"` // 0 for a former drive whose number another one has taken
	Store   uuid.UUID `json:",omitzero"`
	Address string
	Dir     string `json:",omitempty"`
	Class   string `json:",omitempty"`
	Device  string `json:",omitempty"`
	Model   string `json:",omitempty"`
	Serial  string `json:",omitempty"`
	System  bool   `json:",omitempty"`
	Error   string `json:",omitempty"`

	// Former is set if the node no longer reports the drive. The record then lasts as long as that of
	// its chunkserver.
	Former bool `json:",omitempty"`

	// Removal outlasts the chunkserver, so that a node that was down still learns of it.
	Removal Removal `json:",omitempty"`
}

// is reports whether two records describe the same drive. A drive may get its store late.
func (d Drive) is(other Drive) bool {
	if d.Store != uuid.Nil && other.Store != uuid.Nil {
		return d.Store == other.Store
	}
	return d.Number == other.Number && !d.Former && !other.Former
}

func (NodeRecord) table() string         { return "hosts" } // "nodes" has the chunkservers
func (n NodeRecord) key() []byte         { return []byte(n.Name) }
func (NodeRecord) entries() []indexEntry { return nil }

// NodeRecords returns the records of all nodes, sorted by name. The caller must not modify their drives.
func (s *State) NodeRecords() []NodeRecord { return all[NodeRecord](s) }

// NodeRecord returns the record of a node. The caller must not modify its drives.
func (s *State) NodeRecord(name string) (NodeRecord, bool) { return load[NodeRecord](s, []byte(name)) }

// RecordNode records a node's description of itself and its drives.
type RecordNode struct {
	NodeInfo
	Drives []Drive
}

// Changes reports whether c would change the state, or why it would be rejected.
func (c RecordNode) Changes(s *State) (bool, error) {
	if err := c.check(); err != nil {
		return false, err
	}
	before, _ := s.NodeRecord(c.Name)
	after := c.merge(s, before)
	return after.NodeInfo != before.NodeInfo || !slices.Equal(after.Drives, before.Drives), nil
}

func (c RecordNode) check() error {
	if err := CheckNewName(c.Name); err != nil {
		return err
	}
	if len(c.Drives) > maxDrives {
		return refuse(InvalidArgument, "node %s reports %d drives; the limit is %d", c.Name, len(c.Drives), maxDrives)
	}
	texts := []string{c.Holder, c.Host, c.Address, c.Version, c.Server, c.Gateway, c.Metrics, c.Manager}
	for i, d := range c.Drives {
		repeats := func(other Drive) bool { return other.Number == d.Number || other.is(d) }
		if d.Number < 1 || slices.ContainsFunc(c.Drives[:i], repeats) {
			return refuse(InvalidArgument, "drive %d of node %s has an invalid number, or repeats a number or store", d.Number, c.Name)
		}
		texts = append(texts, d.Address, d.Dir, d.Class, d.Device, d.Model, d.Serial, d.Error)
	}
	if i := slices.IndexFunc(texts, func(text string) bool { return len(text) > maxNodeField }); i >= 0 {
		return refuse(InvalidArgument, "node %s reports a text of %d bytes; the limit is %d: %.64q", c.Name, len(texts[i]), maxNodeField, texts[i])
	}
	return nil
}

// merge returns the record that follows before.
func (c RecordNode) merge(s *State, before NodeRecord) NodeRecord {
	after := before
	after.NodeInfo, after.Drives = c.NodeInfo, nil
	for _, d := range c.Drives {
		i := slices.IndexFunc(before.Drives, d.is)
		switch {
		case i >= 0 && !before.Drives[i].Former:
			old := before.Drives[i]
			d.Device, d.Model, d.Serial = cmp.Or(d.Device, old.Device), cmp.Or(d.Model, old.Model), cmp.Or(d.Serial, old.Serial)
			d.Error, d.Removal = cmp.Or(d.Error, old.Error), old.Removal
		case after.Retired(): // a new drive returns the node to service
			after.Retirement = nil
		}
		after.Drives, after.Highest = append(after.Drives, d), max(after.Highest, d.Number)
	}
	for _, old := range before.Drives {
		if slices.ContainsFunc(c.Drives, old.is) || s.find(byStore, "", string(old.Store[:])) == nil {
			continue
		}
		old.Former = true
		if slices.ContainsFunc(c.Drives, func(d Drive) bool { return d.Number == old.Number }) {
			old.Number = 0
		}
		after.Drives = append(after.Drives, old)
	}
	return after
}

func (c RecordNode) apply(s *State) (any, error) {
	if err := c.check(); err != nil {
		return nil, err
	}
	before, err := s.nodeOrNew(c.NodeInfo)
	if err != nil {
		return nil, err
	}
	put(s, c.merge(s, before))
	return nil, nil
}

// nodeOrNew returns the record of a node, or a new one that the caller must store. At the limit, it
// drops the record of a retired node.
func (s *State) nodeOrNew(info NodeInfo) (NodeRecord, error) {
	if n, known := s.NodeRecord(info.Name); known {
		return n, nil
	}
	if err := checkName(info.Name); err != nil {
		return NodeRecord{}, err
	}
	if nodes := s.NodeRecords(); len(nodes) >= maxNodes {
		i := slices.IndexFunc(nodes, NodeRecord.Retired)
		if i < 0 {
			return NodeRecord{}, refuse(BadStatus, "there are %d nodes, which is the limit: retire those that are gone", maxNodes)
		}
		remove(s, nodes[i])
	}
	return NodeRecord{NodeInfo: info}, nil
}

// updateDrives calls change for each drive of a node, and stores the node.
func (s *State) updateDrives(n NodeRecord, change func(*Drive)) {
	n.Drives = slices.Clone(n.Drives)
	for i := range n.Drives {
		change(&n.Drives[i])
	}
	put(s, n)
}

// updateChunkserver calls change for a chunkserver, if that exists.
func (s *State) updateChunkserver(id chunk.ChunkserverID, change func(*Chunkserver)) {
	if cs, err := s.Chunkserver(id); err == nil {
		change(&cs)
		put(s, cs)
	}
}
