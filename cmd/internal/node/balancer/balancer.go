// Package balancer defines the two files through which a node and its root unit serve the cluster's address, and
// the request that tests that address.
//
//	leader ── plan ──> agent ── Request ──> supervisor ──> HAProxy, keepalived
//	       <─ report ─       <── Status ───
//
// Package agent runs in the node, without privileges. Package supervisor runs as root, in localsnap-balancer.service.
// systemd starts that unit when the request exists. The two restart independently, so a node's restart does not move
// the address.
//
// # The path of the address
//
//  1. The leader answers the report of each node that has a server with a plan: the setting from the metadata, the members,
//     and whether the node must step aside (cluster/internal/nodes/address.go).
//  2. The agent signs a certificate, creates the plain port's tokens, and writes the request.
//  3. The supervisor checks the request, and runs HAProxy and keepalived. It turns its checks through HAProxy into a VRRP priority.
//  4. keepalived elects the holder, without the leader.
//  5. The other agents [Try] the address, and the leader's doctor reports an outage.
//
// # Invariants
//
//   - The supervisor does not trust the request. It takes only values that [Request.Check] accepts, and never a path,
//     an interface or a line of configuration.
//   - Both files are on a tmpfs, so a machine that boots claims nothing until its node has written a request.
//   - A running node rewrites its request each second. It deletes the request to release the address.
//   - Both files are JSON, and the two processes can have different versions. So fields are only added.
package balancer

import (
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"os"
	"syscall"
	"time"
)

// The files of an installed machine. Only the node writes the directory of the first, and only root that of the second.
const (
	RequestFile = "/run/localsnap-address/request.json"
	StatusFile  = "/run/localsnap-balancer/status.json"
)

// NodeDir is the directory of the node that localsnap-node.service runs. No other node of the machine may write the request.
const NodeDir = "/var/lib/localsnap/node"

// The programs, at the paths of their packages.
const (
	HAProxy    = "/usr/sbin/haproxy"
	Keepalived = "/usr/sbin/keepalived"
)

// Heartbeat is the longest interval at which each process rewrites its file.
const Heartbeat = time.Second

// Status is the state of the supervisor.
type Status struct {
	Time    time.Time
	IP      netip.Addr   `json:",omitzero"`  // for which keepalived runs
	Fault   string       `json:",omitempty"` // why the machine could not take over
	Version uint64       `json:",omitempty"` // of the request that HAProxy and keepalived have loaded
	Peers   []netip.Addr `json:",omitempty"` // that keepalived advertises to
	Moving  bool         `json:",omitempty"` // the machine holds the address, and ignores new connections until it has passed it on
}

// maxFile is the size limit of both files, in bytes.
const maxFile = 1 << 20

// Read decodes a file. Root calls it on a path that the node controls, so it follows no link and waits for no pipe.
func Read[T Request | Status](path string) (content T, written time.Time, err error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return content, written, err
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return content, written, err
	}
	if !info.Mode().IsRegular() {
		return content, written, fmt.Errorf("%s is not a regular file: delete it", path)
	}

	if err := json.NewDecoder(io.LimitReader(f, maxFile)).Decode(&content); err != nil {
		return content, written, fmt.Errorf("%s: %w", path, err)
	}
	return content, info.ModTime(), nil
}

// Write replaces a file atomically. It does not sync, because the file ends with the next boot.
func Write[T Request | Status](path string, content T, mode os.FileMode) error {
	text, err := json.Marshal(content)
	if err != nil {
		return err
	}

	if err := os.WriteFile(path+".tmp", text, mode); err != nil {
		return err
	}
	return os.Rename(path+".tmp", path)
}
