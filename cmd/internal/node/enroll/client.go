package enroll

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// dialTimeout bounds a connection attempt, including its handshake.
	dialTimeout = 5 * time.Second
	// joinPause is the delay between rounds over all servers.
	joinPause = 250 * time.Millisecond
	// maxReply is the size limit of a reply, in bytes. It fits the keys of all machines.
	maxReply = 4 << 20
	// temporaryValidity is below renewWithin, so that the leader replaces such a certificate at once.
	temporaryValidity = 7 * 24 * time.Hour
)

// Rejected reports whether err is a failure that a retry does not change.
func Rejected(err error) bool { return errors.As(err, new(rejection)) }

// Fingerprint returns the fingerprint of the cluster's CA for a new Token. c must authenticate the servers.
func Fingerprint(ctx context.Context, c *client.Client) (string, error) {
	reply, err := tryServers(c.URLs(), func(base string) (Reply, error) {
		return send(ctx, c.HTTP, http.MethodGet, base+pathAuthorities, "", nil)
	})
	return fingerprint(reply.Authorities), err
}

// First returns the certificate of a new cluster's first machine, which signs it itself.
func First(issuer *identity.Issuer, e *identity.Enrollment, profile fsm.Profile) (Reply, error) {
	chain, err := issuer.Sign(holderOf(profile), profile.Addresses, e.Proof.Leaf.PublicKey, expiry(issuer, time.Now()))
	return Reply{Profile: profile, Chain: chain, Authorities: issuer.Authorities, Issuer: issuer.PEM()}, err
}

// Join exchanges a token for a certificate. It retries until a server replies or ctx ends.
func Join(ctx context.Context, t Token, e *identity.Enrollment, a Applicant) (Reply, error) {
	var last error
	for {
		reply, err := tryServers(t.Servers, func(server string) (Reply, error) { return joinAt(ctx, server, t, e, a) })
		if err == nil || Rejected(err) {
			return reply, err
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if sleep.For(ctx, joinPause) != nil {
			return Reply{}, last
		}
	}
}

func joinAt(ctx context.Context, server string, t Token, e *identity.Enrollment, a Applicant) (Reply, error) {
	// The first connection is not authenticated. It carries only the CA, which the token pins.
	anyPeer := tlsClient(&tls.Config{InsecureSkipVerify: true})
	reply, err := call(ctx, anyPeer, http.MethodGet, server, pathAuthorities, "", nil)
	if err != nil {
		return reply, err
	}
	if got := fingerprint(reply.Authorities); got != t.Fingerprint {
		return reply, reject("%s belongs to another cluster, or its CA has changed: its fingerprint is %.16s, but the token expects %.16q", server, got, t.Fingerprint)
	}
	config := &tls.Config{
		RootCAs:      x509.NewCertPool(),
		Certificates: []tls.Certificate{e.Proof},
		VerifyConnection: func(state tls.ConnectionState) error {
			if peer, _ := identity.PeerOf(state); !peer.Is(identity.Server) {
				return reject("%s has the certificate of %q, which is not a metadata server", server, peer)
			}
			return nil
		},
	}
	config.RootCAs.AppendCertsFromPEM(reply.Authorities)
	applicant, err := json.Marshal(a)
	if err != nil {
		return reply, err
	}
	return call(ctx, tlsClient(config), http.MethodPost, server, pathJoin, t.Secret, http.Header{applicantHeader: {string(applicant)}})
}

// CheckIn contacts the leader once, and stores the revoked keys and any new certificate that it
// returns.
func CheckIn(ctx context.Context, id *identity.Identity, servers []string) (Reply, error) {
	c := httpClient(id.Dialer(identity.Server))
	reply, err := tryServers(servers, func(server string) (Reply, error) { return call(ctx, c, http.MethodPost, server, pathCheckIn, "", nil) })
	if err != nil {
		return reply, err
	}
	err = id.RevokeKeys(reply.Revoked)
	if len(reply.Chain) > 0 {
		err = errors.Join(err, id.Renew(reply.Chain))
	}
	if err != nil {
		return reply, reject("update the certificate directory: %w", err)
	}
	return reply, nil
}

// RenewExpired signs a temporary certificate for a metadata server whose own is not valid. After all
// servers were off for months, they could otherwise neither elect a leader nor admit a join. The key
// stays the same, so a revocation still applies. The next CheckIn gets a regular certificate.
func RenewExpired(id *identity.Identity) (renewed bool, err error) {
	if !id.Enrolled() || id.Valid() == nil || !identity.HolderOf(id.Certificate()).Is(identity.Server) {
		return false, nil
	}
	if id.Revoked() {
		return false, errors.New("it is revoked")
	}
	issuer, err := id.Issuer()
	if err != nil {
		return false, err
	}
	own, until := id.Certificate(), time.Now().Add(temporaryValidity)
	if until.After(issuer.Certificate.NotAfter) {
		until = issuer.Certificate.NotAfter
	}
	chain, err := issuer.Sign(identity.HolderOf(own), profileOf(own).Addresses, own.PublicKey, until)
	if err != nil {
		return false, err
	}
	err = id.Renew(chain)
	return err == nil, err
}

// redirect is the failure of a server that knows another one to be the leader.
type redirect struct {
	error
	leader string
}

// tryServers tries each server, and each leader that they name, until one succeeds. Otherwise it returns a
// rejection if there was one: a single misconfigured server does not decide the outcome.
func tryServers(servers []string, ask func(server string) (Reply, error)) (Reply, error) {
	result := errors.New("no metadata server is known")
	given := len(servers)
	servers = slices.Clone(servers)
	for i := 0; i < min(len(servers), 2*given); i++ {
		reply, err := ask(servers[i])
		if err == nil {
			return reply, nil
		}
		if to := new(redirect); errors.As(err, to) && !slices.Contains(servers, to.leader) {
			servers = append(servers, to.leader)
		}
		if !Rejected(result) {
			result = err
		}
	}
	return Reply{}, result
}

// call sends one request. The scheme is http because the dialer of c provides TLS.
func call(ctx context.Context, c *http.Client, method, server, path, body string, header http.Header) (Reply, error) {
	return send(ctx, c, method, "http://"+server+path, body, header)
}

// send is call for a whole URL.
func send(ctx context.Context, c *http.Client, method, url, body string, header http.Header) (reply Reply, err error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout+requestTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return reply, err
	}
	maps.Copy(request.Header, header)
	server := request.URL.Host
	response, err := c.Do(request)
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		return reply, rejection{err}
	}
	if err != nil {
		return reply, err
	}
	defer response.Body.Close()
	decoder := json.NewDecoder(io.LimitReader(response.Body, maxReply))
	if response.StatusCode == http.StatusOK {
		err = decoder.Decode(&reply)
		return reply, err
	}
	var f failure
	if decoder.Decode(&f) != nil || f.Error == "" {
		return reply, fmt.Errorf("%s does not support enrollment (HTTP status %d): upgrade it", server, response.StatusCode)
	}
	err = fmt.Errorf("server %s: %.500s", server, f.Error)
	switch {
	case response.StatusCode != http.StatusServiceUnavailable:
		return reply, rejection{err}
	case f.Leader != "":
		return reply, redirect{err, f.Leader}
	}
	return reply, err
}

// tlsClient returns a client that connects with TLS 1.3.
func tlsClient(config *tls.Config) *http.Client {
	config.MinVersion = tls.VersionTLS13
	return httpClient(func(ctx context.Context, address string) (net.Conn, error) {
		return (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", address)
	})
}

// httpClient returns a client that uses a new connection for each request, so that certificates are
// checked each time. It ignores proxies and redirects.
func httpClient(dial func(ctx context.Context, address string) (net.Conn, error)) *http.Client {
	return &http.Client{
		Transport: &http.Transport{
			DisableKeepAlives: true,
			DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
				ctx, cancel := context.WithTimeout(ctx, dialTimeout)
				defer cancel()
				return dial(ctx, address)
			},
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}
