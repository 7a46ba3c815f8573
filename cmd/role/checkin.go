package role

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/node/enroll"
	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// checkInPeriod is the interval between check-ins, and so the delay of a revocation.
	checkInPeriod = 30 * time.Second
	// checkInReminder is how often a persistent failure to check in is logged.
	checkInReminder = time.Hour
	// serversFile, in a Node's directory, lists the metadata servers, one per line. With it, a node
	// finds its cluster after the servers in its configuration have been replaced.
	serversFile = "servers"
)

// checkInPeriodically keeps an enrolled node's certificate, revocation list and server addresses
// current, until ctx ends. See package enroll.
func (n *Node) checkInPeriodically(ctx context.Context) {
	var logged time.Time
	// The pause starts short, because the cluster may be starting too, and servers may be joining.
	delays := sleep.Backoff{Min: checkInPeriod / 64, Max: checkInPeriod}
	for sleep.For(ctx, delays.Next()) == nil {
		if !n.Identity.Enrolled() {
			continue
		}
		n.renewExpired()
		reply, err := enroll.CheckIn(n.network().onPaths(ctx), n.Identity, address.Texts(n.servers()))
		switch {
		case err == nil:
			logged = time.Time{}
			n.saveServers(reply.Servers)
			if len(reply.Chain) > 0 {
				n.log.Info("renewed the certificate", "until", n.Identity.Certificate().NotAfter)
			}
		case enroll.Rejected(err) && time.Since(logged) > checkInReminder:
			logged = time.Now()
			n.log.Error("this machine's certificate will not be renewed; unless localsnap doctor reports another cluster, run localsnap node join --replace with a new token", "err", err)
		default: // the roles report an unreachable cluster, and the identity an approaching expiry
			n.log.Debug("cannot check in with the leader", "err", err)
		}
	}
}

// renewExpired lets a node that has the issuer replace its own expired certificate.
func (n *Node) renewExpired() {
	switch renewed, err := enroll.RenewExpired(n.Identity); {
	case err != nil:
		n.log.Error("cannot renew the expired certificate; see \"Join tokens and renewal\" in docs/install/security.md", "err", err)
	case renewed:
		n.log.Warn("the certificate had expired; signed a temporary one with the issuer", "until", n.Identity.Certificate().NotAfter)
	}
}

// servers returns all known metadata servers, beginning with the node's own.
func (n *Node) servers() (all []address.Server) {
	if n.Server != nil {
		self, _ := n.Server.Self()
		all = append(all, self.At)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range slices.Concat(n.learned, n.Servers) {
		if !slices.Contains(all, s) {
			all = append(all, s)
		}
	}
	return all
}

// loadServers reads serversFile. The addresses are hints, so a failure is only logged.
func (n *Node) loadServers() {
	text, err := os.ReadFile(filepath.Join(n.Dir, serversFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.log.Warn("cannot read the addresses of the metadata servers; using the configured ones", "err", err)
	}
	if n.Identity != nil { // without TLS, only the addresses that the operator has allowed are dialed
		n.learn(strings.Fields(string(text)))
	}
}

// LearnedServers returns the metadata servers that the node with the directory dir last learned of.
// It returns none if the record is unreadable.
func LearnedServers(dir string) []address.Server {
	text, _ := os.ReadFile(filepath.Join(dir, serversFile))
	return parseServers(strings.Fields(string(text)))
}

// TeachServers replaces the record of the metadata servers in a node's directory. The node reads it when it starts.
func TeachServers(dir string, addresses []string) error {
	return durable.WriteFile(filepath.Join(dir, serversFile), []byte(strings.Join(addresses, "\n")+"\n"))
}

// parseServers returns the valid ones among addresses.
func parseServers(addresses []string) (servers []address.Server) {
	for _, text := range addresses {
		if s := new(address.Server); s.UnmarshalText([]byte(text)) == nil {
			servers = append(servers, *s)
		}
	}
	return servers
}

// saveServers writes serversFile if the addresses have changed.
func (n *Node) saveServers(addresses []string) {
	if !n.learn(addresses) {
		return
	}
	if err := TeachServers(n.Dir, addresses); err != nil {
		n.log.Warn("cannot save the addresses of the metadata servers", "err", err)
	}
}

// learn replaces the learned servers with the valid ones among addresses.
func (n *Node) learn(addresses []string) (changed bool) {
	servers := parseServers(addresses)
	n.mu.Lock()
	defer n.mu.Unlock()
	changed = !slices.Equal(servers, n.learned)
	n.learned = servers
	return changed
}
