package proxmox

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/localsnap/localsnap/api/client"
)

// node is this node's view of the Proxmox cluster, and of one guest.
type node struct {
	name    string
	cluster string          // empty on a node that is in no cluster
	members map[string]bool // including this node
	quorate bool

	guest     uint32
	guestAt   string // the node that has the guest's configuration; empty if there is no such guest
	migrating bool   // the configuration is here, and has "lock: migrate"
}

// readNode reads Proxmox's cluster file system. It reads the quorum last, because a node without one
// may have missed the move of a configuration.
func readNode(config string, guest uint32) (n node, err error) {
	var members struct {
		NodeName string
		NodeList map[string]struct{}
		Cluster  struct{ Name string }
	}
	if err := readJSON(filepath.Join(config, ".members"), &members); err != nil {
		return n, err
	}
	if members.NodeName == "" {
		return n, fmt.Errorf("%s/.members does not name this node: see systemctl status pve-cluster", config)
	}
	n = node{name: members.NodeName, cluster: members.Cluster.Name, members: map[string]bool{members.NodeName: true}, guest: guest}
	for name := range members.NodeList {
		n.members[name] = true
	}
	if err := n.readGuest(config); err != nil {
		return n, err
	}
	local, err := os.Lstat(filepath.Join(config, "local")) // writable exactly while the node is quorate
	if err != nil {
		return n, err
	}
	n.quorate = local.Mode()&0o200 != 0
	return n, nil
}

// readGuest sets guestAt and migrating.
func (n *node) readGuest(config string) error {
	var guests struct {
		IDs map[uint32]struct{ Node, Type string }
	}
	if err := readJSON(filepath.Join(config, ".vmlist"), &guests); err != nil {
		return err
	}
	found := guests.IDs[n.guest]
	n.guestAt = found.Node
	if n.guestAt != n.name {
		return nil
	}
	folder := found.Type
	if folder == "qemu" {
		folder = "qemu-server"
	}
	text, err := os.ReadFile(filepath.Join(config, "nodes", n.name, folder, fmt.Sprint(n.guest, ".conf")))
	if err != nil {
		return fmt.Errorf("read the configuration of guest %d, which may just have moved: %w", n.guest, err)
	}
	n.migrating = lockOf(string(text)) == "migrate"
	return nil
}

func readJSON(file string, value any) error {
	text, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(text, value)
	}
	if err != nil {
		return fmt.Errorf("read %s: %w; see systemctl status pve-cluster", file, err)
	}
	return nil
}

// lockOf returns the lock of a guest's configuration. The sections that follow describe snapshots.
func lockOf(config string) string {
	for line := range strings.Lines(config) {
		if strings.HasPrefix(line, "[") {
			break
		}
		if lock, ok := strings.CutPrefix(line, "lock:"); ok {
			return strings.TrimSpace(lock)
		}
	}
	return ""
}

const (
	clusterPurpose = "Proxmox VE cluster "
	nodePurpose    = "Proxmox VE node "
)

// purpose returns the Purpose of this node's reservations.
func (n node) purpose() string {
	if n.cluster == "" {
		return nodePurpose + n.name
	}
	return clusterPurpose + n.cluster
}

// made reports whether this Proxmox cluster made a reservation. A member may have made it before it
// founded the cluster.
func (n node) made(r client.Reservation) bool {
	member, single := strings.CutPrefix(r.Purpose, nodePurpose)
	return r.Purpose == n.purpose() || single && n.members[member]
}

// nodeOf returns the node that has a reservation. Proxmox omits the domain of a host name.
func nodeOf(r client.Reservation) string {
	name, _, _ := strings.Cut(r.Machine, ".")
	return name
}
