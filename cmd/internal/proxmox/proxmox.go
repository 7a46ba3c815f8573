// Package proxmox holds the rules of the storage plugin for Proxmox VE. The plugin's Perl module
// (deploy/proxmox) runs localsnap proxmox once for each of its methods, which calls [Storage.Do].
//
// A storage is one directory of volumes, named as Proxmox names them (name.go). A guest uses them as kernel
// disks. The node that has a guest's configuration file owns the disks that the file names (guest.go), because
// Proxmox moves that file only in a migration, or after it has fenced the old node (rules.go).
//
// # Invariants
//
//   - The plugin never ends a reservation that has another purpose than this Proxmox cluster.
//   - It never ends the reservation of another node on which a guest names the volume.
//   - It never takes the target of a running disk move from the guest's node.
//   - It never detaches a disk that is in use, and never reuses a device whose reservation has ended.
//   - Creating a volume or snapshot that exists fails, although the API would report success.
//   - A listing is complete or fails. Proxmox decides from it which names are free, and whether a
//     template has clones.
//   - An operation that is killed can be repeated.
package proxmox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup/transfer"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Storage is one storage of Proxmox, as this node sees it.
type Storage struct {
	API      *client.Client
	User     string
	ID       string // its name in Proxmox
	Dir      string // holds the volumes
	Pool     string // of new volumes; empty for the default
	KeyFile  string // empty unless the volumes are encrypted
	Disks    *disk.Machine
	Fuse     bool              // see disk.Wish
	Transfer *transfer.Cluster // for import and export
	Config   string            // where Proxmox's cluster file system is mounted
	In       io.Reader         // the stream of an import
	Out      io.Writer         // the stream of an export
	Notes    io.Writer         // Proxmox's task log
}

// Request holds the arguments of an operation. Each uses only some of them.
type Request struct {
	Volume       string // as Proxmox names it
	Snapshot     string
	Guest        uint32 // the owner of a new or renamed volume
	Name         string // of that volume; empty selects a free one
	Size         uint64 // bytes
	MigratedFrom string // the source node, while a live migration starts its target
	AllowRename  bool   // an import may select another name if Volume exists
}

// Reply is the result of an operation. Its fields are the JSON keys that the Perl module reads.
type Reply struct {
	Name    string   `json:",omitempty"` // of a new or renamed volume
	Volumes []Volume `json:",omitzero"`
	Free    uint64   // bytes in the pool
	Used    uint64
}

const (
	// statusTime is short because pvestatd polls all storages in turn, without a timeout of its own.
	statusTime = 2 * time.Second
	queryTime  = 30 * time.Second
	// lockedTime ends before the 60 s after which Proxmox breaks its lock on the storage.
	lockedTime = 50 * time.Second
	changeTime = 2 * time.Minute
	// vacateTime covers the lease of a gateway that still has a volume open.
	vacateTime = 20 * time.Second
	groupTime  = 5 * time.Second
	retryPause = 100 * time.Millisecond
)

// operations maps names to their implementations and timeouts. Streams bound each of their steps instead.
var operations = map[string]struct {
	run     func(*Storage, context.Context, Request) (Reply, error)
	timeout time.Duration
	locks   bool // it attaches or detaches disks of Request.Volume
}{
	"add":             {(*Storage).add, lockedTime, false},
	"status":          {(*Storage).status, statusTime, false},
	"list":            {(*Storage).list, queryTime, false},
	"show":            {(*Storage).show, queryTime, false},
	"allocate":        {(*Storage).allocate, lockedTime, false},
	"clone":           {(*Storage).clone, lockedTime, false},
	"template":        {(*Storage).template, lockedTime, true},
	"rename":          {(*Storage).rename, lockedTime, true},
	"free":            {(*Storage).free, lockedTime, true},
	"resize":          {(*Storage).resize, changeTime, true},
	"activate":        {(*Storage).activate, changeTime, true},
	"deactivate":      {(*Storage).deactivate, changeTime, true},
	"snapshot":        {(*Storage).snapshot, changeTime, false},
	"check-rollback":  {(*Storage).checkRollback, queryTime, false},
	"rollback":        {(*Storage).rollback, changeTime, true},
	"delete-snapshot": {(*Storage).deleteSnapshot, changeTime, true},
	"export":          {(*Storage).export, 0, false},
	"import":          {(*Storage).receive, 0, false},
}

// Do runs the named operation.
func (s *Storage) Do(ctx context.Context, operation string, r Request) (Reply, error) {
	op, ok := operations[operation]
	if !ok {
		return Reply{}, fmt.Errorf("unknown operation %q: install the same version of localsnap and localsnap-proxmox", operation)
	}
	if err := checkNames(s.Dir, r.Snapshot); err != nil {
		return Reply{}, err
	}
	if op.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = withTimeout(ctx, op.timeout)
		defer cancel()
	}
	if op.locks {
		held, err := s.lock(ctx, r.Volume)
		if err != nil {
			return Reply{}, err
		}
		defer held.Close()
	}
	reply, err := op.run(s, ctx, r)
	switch {
	case err != nil:
	case reply.Name != "":
		s.group(ctx, reply.Name)
	case operation == "activate" && r.Snapshot == "": // the disk may have been restored or created without the plugin
		s.group(ctx, r.Volume)
	}
	return reply, err
}

func withTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, timeout, fmt.Errorf("no result within %v: run localsnap doctor", timeout))
}

// retry calls do again, for up to patience, while it fails with an error that passes by itself.
func retry(ctx context.Context, patience time.Duration, passes func(error) bool, do func() error) error {
	for began := time.Now(); ; {
		err := do()
		if err == nil || !passes(err) || time.Since(began) > patience || sleep.For(ctx, retryPause) != nil {
			return err
		}
	}
}

func occupied(err error) bool { return client.Refused(err, client.Occupied) }
func missing(err error) bool  { return client.Refused(err, client.NotExist) }
func inUse(err error) bool    { return errors.Is(err, disk.ErrInUse) }

// everything is a page that holds an entire list. Several pages could skip an entry while another is deleted.
var everything = client.Page{Limit: 1<<31 - 1}
