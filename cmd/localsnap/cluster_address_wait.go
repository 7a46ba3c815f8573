package main

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/vip"
)

const (
	// addressPatience bounds the wait for the nodes. It covers the drain of a previous address.
	addressPatience = 40 * time.Second
	// addressPoll is the interval between two looks at them.
	addressPoll = 250 * time.Millisecond
	// addressSettling is how long a single holder must last. A node that hears no holder claims the address within
	// two seconds, and reports that within one more.
	addressSettling = 4 * time.Second
)

// An unservedError says why the nodes have not reached the expected state in time.
type unservedError struct{ error }

// awaitSetting polls the cluster's address until check accepts it.
func (a *access) awaitSetting(ctx context.Context, check func(*client.ClusterAddress) error) (*client.ClusterAddress, error) {
	for deadline := time.Now().Add(addressPatience); ; {
		address, err := a.clusterAddress(ctx)
		if err != nil {
			return nil, err
		}
		if address == nil {
			return nil, errors.New("another command has removed the address")
		}

		obstacle := check(address)
		if obstacle == nil {
			return address, nil
		}
		if time.Now().After(deadline) {
			return nil, unservedError{obstacle}
		}
		if err := sleep.For(ctx, addressPoll); err != nil {
			return nil, err
		}
	}
}

// awaitAddress waits until all nodes are ready, one of them has held the address for a while, and requests pass
// from another node and from this machine.
func (a *access) awaitAddress(ctx context.Context, cluster string) (*client.ClusterAddress, error) {
	unsettled := time.Now()
	return a.awaitSetting(ctx, func(address *client.ClusterAddress) error {
		if err := checkServed(address); err != nil {
			unsettled = time.Now()
			return err
		}
		if time.Since(unsettled) < addressSettling {
			return fmt.Errorf("no node holds %s for long: see journalctl -u localsnap-balancer on the nodes", address.Address)
		}
		if err := checkReached(address); err != nil {
			return err
		}

		try, err := a.addressTrier(cluster, address)
		if err != nil {
			return err
		}
		if err := try(ctx); err != nil {
			return fmt.Errorf("this machine cannot use %s: %s; open TCP port %d there, or run the command on a node", address.Address, plain(err.Error()), vip.Port)
		}
		return nil
	})
}

// checkReached returns an error unless a node other than the holder has reached the address, or no such node can try.
// This machine's own request does not show that, because it may be the holder.
func checkReached(address *client.ClusterAddress) (err error) {
	reached := false
	for _, n := range address.Nodes {
		failure := fmt.Errorf("node %s cannot use %s: %s", word(n.Name), address.Address, plain(cmp.Or(n.Tried.Failure, "it has not tried yet")))
		switch {
		case n.Tried.Foreign:
			return fmt.Errorf("%w; choose a free address", failure)
		case n.Tried.Reaches:
			reached = true
		case n.Tried.Tries:
			err = fmt.Errorf("%w; let the firewalls pass TCP port %d to that address", failure, vip.Port)
		}
	}

	if reached {
		return nil
	}
	return err
}

// checkApplied returns an error unless each node that could serve the address has the latest setting.
func checkApplied(address *client.ClusterAddress) error {
	for _, n := range address.Nodes {
		if (n.Ready() || n.Holds) && !n.Current {
			return fmt.Errorf("node %s has not applied the setting: see journalctl -u localsnap-node -u localsnap-balancer there", word(n.Name))
		}
	}
	return nil
}

// checkServed returns an error unless one node holds the address, and the other running ones could take over.
func checkServed(address *client.ClusterAddress) error {
	holders := address.Holders()
	if len(holders) > 1 {
		return fmt.Errorf("%s each hold %s, so they do not hear each other: let their firewalls pass IP protocol 112 (VRRP) between them",
			plain(strings.Join(holders, " and ")), address.Address)
	}

	for _, n := range address.Nodes {
		if n.Reports && !n.OffSubnet && n.Fault != "" {
			return fmt.Errorf("node %s cannot serve %s: %s", word(n.Name), address.Address, plain(n.Fault))
		}
	}
	if len(holders) == 0 {
		return fmt.Errorf("no node holds %s: see journalctl -u localsnap-balancer on the nodes", address.Address)
	}
	return checkApplied(address)
}

// addressTrier returns a function that sends a health check from this machine through the cluster's address.
func (a *access) addressTrier(cluster string, address *client.ClusterAddress) (try func(context.Context) error, err error) {
	ip, err := netip.ParseAddr(address.Address)
	if err != nil {
		return nil, err
	}

	dir := a.certificateDir()
	if dir == "" {
		return nil, errors.New("this command lacks the cluster's CA certificate, so it cannot verify the address: add --tls, or run it on a node")
	}
	certificates, err := identity.Certificates(dir)
	if err != nil {
		return nil, err
	}

	authorities := x509.NewCertPool()
	for _, ca := range certificates[login.CAFile] {
		authorities.AddCert(ca)
	}
	return func(ctx context.Context) error {
		return balancer.Try(ctx, netip.AddrPortFrom(ip, vip.Port), cluster, authorities)
	}, nil
}
