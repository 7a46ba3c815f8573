package proxmox

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/localsnap/localsnap/api/client"
)

// node is this node's view of the Proxmox cluster, and of the guests of one volume.
type node struct {
	name    string
	cluster string          // empty on a node that is in no cluster
	members map[string]bool // including this node
	quorate bool

	guests
}

// readNodeFor also reads the guests of a volume. It reads the quorum last, because a node without one
// may have missed the move of a configuration.
func (s *Storage) readNodeFor(v volume) (node, error) {
	found := s.readGuests(v)
	n, err := readNode(s.Config)
	n.guests = found
	return n, err
}

// readNode reads the members and the quorum from Proxmox's cluster file system.
func readNode(config string) (n node, err error) {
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
	n = node{name: members.NodeName, cluster: members.Cluster.Name, members: map[string]bool{members.NodeName: true}}
	for name := range members.NodeList {
		n.members[name] = true
	}
	local, err := os.Lstat(filepath.Join(config, "local")) // writable exactly while the node is quorate
	if err != nil {
		return n, err
	}
	n.quorate = local.Mode()&0o200 != 0
	return n, nil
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
