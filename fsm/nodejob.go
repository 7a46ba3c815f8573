package fsm

import (
	"slices"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// The commands in this file record the intent and progress of the operator's jobs on drives and nodes.
// Whether a job is safe depends on what is running, so the leader checks that before it proposes one.

// Removal is the intent to remove a drive.
type Removal uint8

const (
	// NoRemoval is a drive that stays.
	NoRemoval Removal = iota
	// SafeRemoval waits until each replica has a new place, on as many machines as before.
	SafeRemoval
	// DegradingRemoval accepts fewer machines, and drops replicas down to the write minimum.
	DegradingRemoval
)

// RemoveDrive starts or, with NoRemoval, cancels the removal of a drive. The drive may lack either
// the record of its node or its chunkserver.
type RemoveDrive struct {
	Node        string
	Number      int
	Store       uuid.UUID
	Chunkserver chunk.ChunkserverID
	Removal     Removal
}

func (c RemoveDrive) apply(s *State) (any, error) {
	if n, known := s.NodeRecord(c.Node); known {
		s.updateDrives(n, func(d *Drive) {
			if d.is(Drive{Number: c.Number, Store: c.Store}) {
				d.Removal = c.Removal
			}
		})
	}
	s.updateChunkserver(c.Chunkserver, func(cs *Chunkserver) { cs.Removal, cs.Draining = c.Removal, c.Removal != NoRemoval })
	return nil, nil
}

// cancelRemoval cancels the removal of a chunkserver's drive. The caller must store cs.
func (s *State) cancelRemoval(cs *Chunkserver) {
	cs.Removal = NoRemoval
	for _, n := range s.NodeRecords() {
		s.updateDrives(n, func(d *Drive) {
			if d.Store == cs.Store || d.Store == uuid.Nil && d.Address == cs.Address {
				d.Removal = NoRemoval
			}
		})
	}
}

// Retirement is the intent to retire a node.
type Retirement struct {
	Removal Removal // of its drives; DegradingRemoval also accepts fewer than three servers
	Dead    bool    `json:",omitempty"`

	// Done is set at the end. The record remains, so that a node that returns forgets its drives.
	Done bool `json:",omitempty"`
}

// Retired reports whether the node's retirement is complete.
func (n NodeRecord) Retired() bool { return n.Retirement != nil && n.Retirement.Done }

// RetireNode starts or, with NoRemoval, cancels the retirement of a node and the removal of its drives.
type RetireNode struct {
	Node         NodeInfo // only the name is used if the node has a record
	Chunkservers []chunk.ChunkserverID
	Removal      Removal
	Dead         bool
}

func (c RetireNode) apply(s *State) (any, error) {
	n, err := s.nodeOrNew(c.Node)
	if err != nil {
		return nil, err
	}
	n.Retirement = nil
	if c.Removal != NoRemoval {
		n.Retirement = &Retirement{Removal: c.Removal, Dead: c.Dead}
	}
	s.updateDrives(n, func(d *Drive) { d.Removal = c.Removal })
	for _, id := range c.Chunkservers {
		s.updateChunkserver(id, func(cs *Chunkserver) { cs.Removal, cs.Draining = c.Removal, c.Removal != NoRemoval })
	}
	return nil, nil
}

// FinishRetirement revokes the certificate of a node that is retiring, and records that it has retired.
// Only a successor's join token stays valid.
type FinishRetirement struct {
	Name  string
	Until uint64 // see RevokeMachine
}

func (c FinishRetirement) apply(s *State) (any, error) {
	n, _ := s.NodeRecord(c.Name)
	if n.Retirement == nil {
		return nil, refuse(Stale, "node %s is not retiring", c.Name)
	}
	s.dropJoinTokens(func(t JoinToken) bool { return t.Name == c.Name && (!t.Replace || t.Key != "") })
	s.revokeMachines(c.Until, func(m Machine) bool { return m.Name == c.Name })
	n.Retirement, n.Maintenance = &Retirement{Removal: n.Retirement.Removal, Dead: n.Retirement.Dead, Done: true}, 0
	put(s, n)
	if !n.Reports {
		remove(s, n)
	}
	return nil, nil
}

// succeedNode gives the name of a dead or retired node to a new machine. The removal of the old
// drives continues, and their maintenance ends with that of the node.
func (s *State) succeedNode(name string) {
	n, _ := s.NodeRecord(name)
	if n.Retirement == nil || !n.Retirement.Dead && !n.Retirement.Done {
		return
	}
	n.Retirement, n.Maintenance, n.Reports = nil, 0, false // the successor may have another address
	s.updateDrives(n, func(d *Drive) { d.Former = true })
	if s.Format() < 8 {
		return
	}
	for _, cs := range s.Chunkservers() {
		if slices.ContainsFunc(n.Drives, func(d Drive) bool { return d.Store == cs.Store && d.Address == cs.Address }) {
			cs.Maintenance = 0
			put(s, cs)
		}
	}
}

// MaintainNode sets the cluster clock time at which the maintenance of a node and its chunkservers ends.
type MaintainNode struct {
	Node         NodeInfo // only the name is used if the node has a record
	Chunkservers []chunk.ChunkserverID
	Until        uint64 // 0 ends it now
}

func (c MaintainNode) apply(s *State) (any, error) {
	n, err := s.nodeOrNew(c.Node)
	if err != nil {
		return nil, err
	}
	n.Maintenance = c.Until
	put(s, n)
	if !n.Reports && n.Retirement == nil && c.Until == 0 {
		remove(s, n)
	}
	for _, id := range c.Chunkservers {
		s.updateChunkserver(id, func(cs *Chunkserver) { cs.Maintenance = c.Until })
	}
	return nil, nil
}

// Restart is the state of a rolling restart. As a command, it replaces the stored one, and is Stale
// unless its Step is the next.
type Restart struct {
	Step       uint64
	AllowPause bool     `json:",omitempty"`
	Done       []string `json:",omitempty"`
	Pending    []string `json:",omitempty"` // includes Current
	Since      uint64   // cluster clock time of this step
	Failure    string   `json:",omitempty"` // why it has stopped

	// The node that was told to restart, and what it ran until then.
	Current      string                `json:",omitempty"`
	Process      string                `json:",omitempty"`
	Chunkservers []chunk.ChunkserverID `json:",omitempty"`
}

var keyRestart = []byte("restart")

// Running reports whether the restart has neither finished nor stopped.
func (r Restart) Running() bool { return len(r.Pending) > 0 && r.Failure == "" }

// Restart returns the latest rolling restart. Its Step is 0 if there was none.
func (s *State) Restart() Restart {
	r, _ := lookUp[Restart](s.bucket(bucketMeta), keyRestart)
	return r
}

func (r Restart) apply(s *State) (any, error) {
	if step := s.Restart().Step; r.Step != step+1 {
		return nil, refuse(Stale, "the rolling restart is at step %d: step %d does not follow", step, r.Step)
	}
	putMeta(s, keyRestart, r)
	return nil, nil
}

// dropNodeJobs ends the jobs of a restored state. They may have been canceled since, or their node may
// have a successor. Chunkservers continue to drain.
func (s *State) dropNodeJobs() {
	must(s.bucket(bucketMeta).Delete(keyRestart))
	for _, n := range slices.DeleteFunc(s.NodeRecords(), NodeRecord.Retired) {
		n.Retirement, n.Maintenance = nil, 0
		s.updateDrives(n, func(d *Drive) { d.Removal = NoRemoval })
	}
	for _, cs := range s.Chunkservers() {
		cs.Removal, cs.Maintenance = NoRemoval, 0
		put(s, cs)
	}
}
