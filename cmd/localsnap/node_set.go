package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/cmd/internal/node/netpath"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/internal/sleep"
)

// storageNetwork holds the flag that names a machine's addresses on a storage network.
type storageNetwork struct {
	StorageAddress []string `placeholder:"IP" help:"IP address of the machine on a second network, which replication prefers. Repeat for up to four, or write none."`
}

// bracketed matches the brackets around an IPv6 address or a list. It leaves those before a port, so that
// [fd00::1]:80 does not become another address.
var bracketed = regexp.MustCompile(`\[|\]+([^:\]]|$)`)

// addresses returns the addresses in the flag. It is nil without the flag, and empty for none.
func (s storageNetwork) addresses() (all []netip.Addr, err error) {
	words := strings.Fields(bracketed.ReplaceAllString(strings.Join(s.StorageAddress, " "), "$1"))
	switch {
	case len(words) == 1 && isNone(words[0]):
		return []netip.Addr{}, nil
	case slices.ContainsFunc(words, isNone):
		return nil, errors.New("--storage-address has both none and an address")
	case len(words) == 0 && len(s.StorageAddress) > 0:
		return nil, errors.New("--storage-address is empty: write an IP address, or none")
	}
	for _, word := range words {
		ip, err := parseStorageAddress(word)
		if err != nil {
			return nil, fmt.Errorf("invalid storage address %.64q: write an IP address without a port, or none", word)
		}
		all = append(all, ip.Unmap())
	}
	return all, nil
}

// isNone reports whether the value of a flag is the word none, in upper or lower case.
func isNone(value string) bool { return strings.EqualFold(value, "none") }

// parseStorageAddress ignores a prefix length, which ip addr prints after an address.
func parseStorageAddress(text string) (netip.Addr, error) {
	if prefix, err := netip.ParsePrefix(text); err == nil {
		return prefix.Addr(), nil
	}
	return netip.ParseAddr(text)
}

const (
	// nodeSetTimeout bounds the change of the addresses, and reachTimeout the wait for the peers' probes.
	nodeSetTimeout = 30 * time.Second
	reachTimeout   = 8 * time.Second
)

type nodeSet struct {
	storageNetwork `embed:""`
	DataDir        string `env:"LOCALSNAP_DATA_DIR" default:"/var/lib/localsnap" placeholder:"DIR" help:"The node's --data directory. Default: ${default} (env ${env})."`
}

func (*nodeSet) Help() string {
	return `Run it as root on the node's machine. It checks that the machine has the addresses, replaces the node's storage addresses
with them, and prints which other nodes reach them. Volumes stay in use, and the node needs neither a restart nor a new
certificate. See docs/install/storage-network.md. For example:

  localsnap node set --storage-address 10.10.0.1
  localsnap node set --storage-address none`
}

func (c *nodeSet) Validate() error {
	if len(c.StorageAddress) == 0 {
		return errors.New("nothing to set: name the addresses with --storage-address")
	}
	_, err := c.addresses()
	return err
}

func (c *nodeSet) Run(ctx context.Context, k *kong.Context) error {
	storage, _ := c.addresses() // see Validate
	node := netpath.Client{HTTP: role.AdminClient(filepath.Join(c.DataDir, "node"))}
	ctx, cancel := context.WithTimeout(ctx, nodeSetTimeout+reachTimeout)
	defer cancel()
	if err := node.Set(ctx, storage); err != nil {
		return err
	}
	if len(storage) == 0 {
		_, err := fmt.Fprintln(k.Stdout, "this node has no storage address, and uses only its main one")
		return err
	}
	fmt.Fprintln(k.Stdout, "this node's storage addresses:", joinAddresses(storage))
	status, err := awaitPeers(ctx, node)
	if err != nil {
		return fmt.Errorf("check which nodes reach it: %w", err)
	}
	printReach(k.Stdout, k.Stderr, storage, status)
	return nil
}

// awaitPeers waits until each running peer with a storage address reaches the node on both networks, or for reachTimeout.
func awaitPeers(ctx context.Context, node netpath.Client) (status netpath.Status, err error) {
	pending := func(r netpath.Reach) bool { return r.Probes && !r.Down && (!r.Main || len(r.Storage) == 0) }
	deadline := time.Now().Add(reachTimeout)
	err = sleep.Until(ctx, 200*time.Millisecond, func() (done bool, err error) {
		status, err = node.Status(ctx)
		return status.Announced && !slices.ContainsFunc(status.Peers, pending) || time.Now().After(deadline), err
	})
	return status, err
}

func printReach(out, warnings io.Writer, storage []netip.Addr, status netpath.Status) {
	if status.SharedInterface != "" {
		fmt.Fprintf(warnings, "warning: both networks leave this machine through the interface %s, so they share its speed and fail together: "+
			"give the storage network its own interface and subnet\n", plain(status.SharedInterface))
	}
	if !status.Announced {
		fmt.Fprintln(warnings, "warning: the other nodes do not know these addresses yet, because the leader is unreachable: run localsnap doctor")
		return
	}
	unreached, probed := slices.Clone(storage), false
	for _, r := range status.Peers {
		name := plain(r.Node)
		switch {
		case len(r.Storage) > 0:
			fmt.Fprintf(out, "%s reaches %s\n", name, joinAddresses(r.Storage))
		case r.Down:
			fmt.Fprintf(out, "%s is down\n", name)
		case !r.Probes:
			fmt.Fprintf(out, "%s has no storage address, and uses the main network\n", name)
		default:
			fmt.Fprintf(out, "%s reaches none of them, and uses the main network\n", name)
		}
		if len(r.Storage) > 0 && !r.Main {
			fmt.Fprintf(warnings, "warning: %s does not reach port %d at this node's main address: check the main network and its firewall\n", name, status.Port)
		}
		probed = probed || r.Probes
		unreached = slices.DeleteFunc(unreached, func(a netip.Addr) bool { return slices.Contains(r.Storage, a) })
	}
	if probed && len(unreached) > 0 && status.SharedInterface == "" {
		fmt.Fprintf(warnings, "warning: no node reaches %s yet: check its cable, the MTU, port %d, and the storage address at the other end\n", joinAddresses(unreached), status.Port)
	}
}

func joinAddresses(all []netip.Addr) string {
	var texts []string
	for _, a := range all {
		texts = append(texts, a.String())
	}
	return strings.Join(texts, ", ")
}
