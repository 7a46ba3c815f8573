package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
)

// probesPerAddress lets a load balancer send a probe to each of up to seven servers.
const probesPerAddress = 7

// probeAddresses probes the command's own addresses and those of the servers concurrently.
func (a *access) probeAddresses(ctx context.Context, servers []string) []doctor.Dialed {
	if a.Socket != "" || a.noServer != nil { // the command dials no address
		return nil
	}
	addresses := slices.Concat(address.Texts(a.Servers), servers)
	slices.Sort(addresses)
	addresses = slices.Compact(addresses)

	dialed := make([]doctor.Dialed, len(addresses))
	var all sync.WaitGroup
	for i, address := range addresses {
		all.Go(func() { dialed[i] = a.probeAddress(ctx, address) })
	}
	all.Wait()
	return dialed
}

// probeAddress finds the clusters that reply at an address, and the certificate of a load balancer there.
func (a *access) probeAddress(ctx context.Context, address string) doctor.Dialed {
	d := doctor.Dialed{Address: address}
	for range probesPerAddress {
		cluster, certificate := probeHealth(ctx, a.api.HTTP, a.urlOf(address))
		if certificate != nil {
			recordBalancer(&d, certificate)
		}
		if cluster == uuid.Nil {
			break
		}
		if !slices.Contains(d.Clusters, cluster.String()) {
			d.Clusters = append(d.Clusters, cluster.String())
		}
	}
	if len(d.Clusters) == 1 {
		d.Unchecked = a.askForUnchecked(ctx, address)
	}
	return d
}

// askForUnchecked returns the servers that a load balancer at address does not check. Only an administrator gets them.
func (a *access) askForUnchecked(ctx context.Context, address string) []string {
	header := http.Header{inventory.HeaderUnchecked: {"?"}}
	if a.api.Token != "" {
		header.Set("Authorization", "Bearer "+a.api.Token)
	}

	reply, err := getHealth(ctx, a.api.HTTP, a.urlOf(address), header)
	if err != nil {
		return nil // the other checks report an address that fails
	}
	return strings.Fields(reply.Header.Get(inventory.HeaderUnchecked))
}

// askBalancer returns the error of the shipped HAProxy if the command's first address is one that has no ready server.
// A query would get the same error, but only after HAProxy has tried all servers for longer than doctor waits.
func (a *access) askBalancer(ctx context.Context) error {
	if a.Socket != "" || len(a.Servers) == 0 {
		return nil
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, a.urlOf(a.Servers[0].String())+"/balancer", nil)
	if err != nil {
		return nil
	}

	response, err := a.api.HTTP.Do(request)
	if err != nil {
		return nil // the other checks report an address that fails
	}
	defer response.Body.Close()

	var reply client.Reply
	if json.NewDecoder(io.LimitReader(response.Body, 4<<10)).Decode(&reply) != nil || reply.Code != client.Stopped {
		return nil
	}
	return &client.Error{Code: reply.Code, Detail: reply.Detail}
}

// recordBalancer adds a certificate to d, unless it is that of a metadata server, which has a check of its own.
func recordBalancer(d *doctor.Dialed, certificate *x509.Certificate) {
	holder := identity.HolderOf(certificate)
	if holder.Is(identity.Server) {
		return
	}
	d.ValidFrom, d.ValidUntil = certificate.NotBefore, certificate.NotAfter
	d.Public = !holder.Is(identity.Balancer)
}

// probeHealth requests the health check at a base URL, which needs no credentials and no leader. It returns the cluster
// that the reply names, and the peer's certificate, even an expired one. Each is zero if it is unknown: the other
// checks report an address that fails.
func probeHealth(ctx context.Context, c *http.Client, base string) (uuid.UUID, *x509.Certificate) {
	reply, err := getHealth(ctx, c, base, nil)
	if rejected, is := errors.AsType[*tls.CertificateVerificationError](err); is && len(rejected.UnverifiedCertificates) > 0 {
		return uuid.Nil, rejected.UnverifiedCertificates[0]
	}
	if err != nil {
		return uuid.Nil, nil
	}

	cluster, _ := uuid.Parse(reply.Header.Get(inventory.HeaderCluster))
	if reply.TLS == nil {
		return cluster, nil
	}
	return cluster, reply.TLS.PeerCertificates[0]
}

// getHealth requests the health check at a base URL. The body of the reply is already closed.
func getHealth(ctx context.Context, c *http.Client, base string, header http.Header) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"/healthz", nil)
	if err != nil {
		return nil, err
	}
	maps.Copy(request.Header, header)

	reply, err := c.Do(request)
	if err != nil {
		return nil, err
	}
	defer reply.Body.Close()
	_, _ = io.CopyN(io.Discard, reply.Body, 4<<10) // lets the next request use the same connection
	return reply, nil
}
