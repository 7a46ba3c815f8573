package inventory

import (
	"net/netip"
	"time"
)

// Status is the leader's view of all nodes. client.NodesReply documents the fields that it shares.
type Status struct {
	Nodes   []NodeStatus // sorted by name
	Restart *RestartStatus
	Address *AddressStatus // nil if the cluster has none
}

// NodeStatus is the state of a node.
type NodeStatus struct {
	Name, Address, Version            string
	Holder                            string // name in the certificate with which it reports
	State                             string // a client.NodeState
	Up, Reports, Retirable            bool
	Manager, Server, Gateway, Metrics string
	Outdated                          []string
	Maintenance                       time.Duration
	Waiting                           string
	Drives                            []DriveStatus
	Unused                            []UnusedDevice
	Network                           *Network
	SystemDisks                       []SystemDisk
	ServerDamage                      *ServerDamage
	ClockOffset                       *time.Duration
	Unreported                        time.Duration
	Fault                             string
	LostAddress                       bool
	RejectsCertificates               bool
}

// DriveStatus is the state of a drive.
type DriveStatus struct {
	Drive              // its State is a client.DriveState
	Name        string // NODE:NUMBER or NODE:cID
	Chunkserver uint64
	Medium      string // HardDisk, SSD, or empty
	Used, Free  uint64
	Replicas    int
	Removable   bool
	Waiting     string
}

// RestartStatus is the progress of a rolling restart.
type RestartStatus struct {
	Done, Pending    []string
	Waiting, Failure string
}

// A Job is an operator's request. The leader checks it, records it in the metadata, and finishes it.
type Job struct {
	Kind Kind
	Name string // of the drive, store or node

	Dead          bool          // Retire: the machine is permanently down
	Successor     []string      // Replace: the roles of the new machine
	Duration      time.Duration // Maintain
	AllowDegraded bool          // Remove and Retire
	AllowPause    bool          // Maintain and Restart
	AllowLoss     bool          // MoveJournal
	IP            netip.Addr    // SetAddress
	Hosts         []string      // SetAddress

	Cancel bool // end the job instead
	DryRun bool // only check

	// Caller is the name in the certificate of the node that asks, which may remove only its own
	// drives. It is empty for an administrator.
	Caller string
}

// Kind is the kind of a Job.
type Kind int

const (
	Remove      Kind = iota + 1 // a drive
	Erase                       // a store; the leader only checks this
	Retire                      // a node
	Replace                     // retire a dead node for a successor of the same name
	Maintain                    // a node
	Restart                     // all nodes
	Adopt                       // a store; the leader only checks this
	MoveJournal                 // of a store, to a journal device; the leader only checks this
	SetAddress                  // of the cluster
)
