package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/login"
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

// awaitAddress waits until all nodes are ready, one of them has held the address for a while, and a request passes.
func (a *access) awaitAddress(ctx context.Context) (*client.ClusterAddress, error) {
	unsettled := time.Now()
	return a.awaitSetting(ctx, func(address *client.ClusterAddress) error {
		if err := checkServed(address); err != nil {
			unsettled = time.Now()
			return err
		}
		if time.Since(unsettled) < addressSettling {
			return fmt.Errorf("no node holds %s for long: see journalctl -u localsnap-balancer on the nodes", address.Address)
		}
		return a.requestThrough(ctx, address.Address)
	})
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

// requestThrough sends a health check through the cluster's address. It carries no credentials.
func (a *access) requestThrough(ctx context.Context, ip string) error {
	config, err := a.trustBalancer()
	if err != nil {
		return err
	}

	url := fmt.Sprintf("https://%s:%d/readyz", ip, vip.Port)
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	direct := http.Client{Timeout: dialTimeout, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	response, err := direct.Do(request)
	if err != nil {
		return fmt.Errorf("this machine cannot use the address: %w; open TCP port %d at %s, or run the command on a node", err, vip.Port, ip)
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s returns %s: run localsnap doctor", url, response.Status)
	}
	return nil
}

// trustBalancer returns a configuration that accepts only certificates from the cluster's CA.
func (a *access) trustBalancer() (*tls.Config, error) {
	dir := a.certificateDir()
	if dir == "" {
		return nil, errors.New("this command lacks the cluster's CA certificate, so it cannot verify the address: add --tls, or run it on a node")
	}
	certificates, err := identity.Certificates(dir)
	if err != nil {
		return nil, err
	}

	config := &tls.Config{RootCAs: x509.NewCertPool()}
	for _, ca := range certificates[login.CAFile] {
		config.RootCAs.AddCert(ca)
	}
	return config, nil
}
