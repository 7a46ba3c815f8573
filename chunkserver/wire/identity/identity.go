// Package identity authenticates the processes and users of a cluster, with mutual TLS 1.3 and
// certificates from the cluster's own certificate authority (CA).
//
// # Overview
//
// [NewAuthority] creates a CA in a directory, and [Issue] signs certificates with it. A certificate
// names its [Holder]: either a machine, with its roles and host names, or a user. A process loads
// its certificate directory with [Open]. Every peer that it dials or accepts must then present a
// certificate from the same CA, with a role that is allowed on that connection.
//
// A machine's certificate may instead come from an [Issuer], an intermediate CA that the metadata
// servers hold. The machine then installs it through an [Enrollment], and renews it by itself.
//
// A certificate directory uses the file names that NBD clients expect:
//
//	ca-cert.pem                       the CA certificate; two during a CA rotation
//	server-cert.pem, server-key.pem   for a machine
//	client-cert.pem, client-key.pem   for a user; not needed with a token
//	revoked                           optional: revoked serial numbers, alone or in their line
//	                                  of localsnap cert show; # starts a comment
//	revoked-keys                      optional: the same for key IDs; see [Identity.RevokeKeys]
//	issuer.pem                        optional, on a metadata server: the Issuer
//	pending-key.pem                   during an Enrollment
//
// # Invariants
//
//   - The files are reloaded for each handshake, so a renewal applies to the next connection. If
//     the certificates are unusable, for example half replaced, the previous ones stay in effect.
//   - A revocation also applies to open connections. [Identity.Watch] closes those of
//     [Identity.Listen] and [Identity.Dialer]. A server that uses a TLS configuration directly must
//     call [Identity.CheckRevoked] or [Identity.AfterRevocation].
//   - A malformed line in the revocation list does not affect the other lines.
//   - A problem with the files is logged when it is found and daily after that, and is reported by
//     [Identity.Troubles].
//   - A key that group or others can access is rejected.
//   - TLS sessions are never resumed, so every connection is authenticated.
//
// # Limits
//
//   - A connection stays open after its certificates expire.
//   - A role is not bound to an instance: any chunkserver's certificate is valid for any
//     chunkserver on the hosts that it names.
package identity

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/localsnap/localsnap/internal/local"
	"github.com/localsnap/localsnap/internal/quote"
)

const (
	authorityCert, authorityKey  = "ca-cert.pem", "ca-key.pem"
	serverCert, serverKey        = "server-cert.pem", "server-key.pem"
	clientCert, clientKey        = "client-cert.pem", "client-key.pem"
	revokedFile, revokedKeysFile = "revoked", "revoked-keys"
	issuerFile, pendingKey       = "issuer.pem", "pending-key.pem"
)

// Identity holds the credentials of a process. It is safe for concurrent use. Listen and Dialer on
// a nil Identity use plain connections, for a trusted network.
type Identity struct {
	dir string
	log *slog.Logger

	mu          sync.Mutex
	credentials *credentials
	problems    []problem
	sessions    map[*session]struct{}
	swept       *revocationList // it revokes none of sessions; nil if that is unknown
}

// credentials is the parsed content of a certificate directory.
type credentials struct {
	own         *tls.Certificate // nil if there is none
	authorities []*x509.Certificate
	trusted     *x509.CertPool // of authorities
	revoked     *revocationList
}

// Open loads the certificate directory of this process. It accepts an expired certificate, which
// can be replaced later; see Valid.
func Open(dir string, log *slog.Logger) (*Identity, error) {
	credentials, err := read(dir)
	if err == nil {
		credentials.revoked, err = readRevoked(dir, nil)
	}
	if err != nil {
		return nil, fmt.Errorf("certificates in %s: %w", dir, err)
	}
	i := &Identity{dir: dir, log: log, credentials: credentials, sessions: make(map[*session]struct{})}
	i.current()
	return i, nil
}

// read reads the certificates in a directory.
func read(dir string) (*credentials, error) {
	p := &credentials{trusted: x509.NewCertPool()}
	text, err := readText(filepath.Join(dir, authorityCert))
	if err != nil {
		return nil, err
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if ca, err := x509.ParseCertificate(block.Bytes); err == nil && block.Type == "CERTIFICATE" {
			p.authorities = append(p.authorities, ca)
			p.trusted.AddCert(ca)
		}
	}
	if len(p.authorities) == 0 {
		return nil, fmt.Errorf("%s holds no certificate", authorityCert)
	}
	p.own, err = readPair(dir, serverCert, serverKey)
	if p.own == nil && err == nil {
		p.own, err = readPair(dir, clientCert, clientKey)
	}
	return p, err
}

// Certificates returns all certificates in a directory, by file name.
func Certificates(dir string) (map[string][]*x509.Certificate, error) {
	found := make(map[string][]*x509.Certificate)
	for _, name := range []string{authorityCert, serverCert, clientCert} {
		text, err := readText(filepath.Join(dir, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
			cert, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return nil, fmt.Errorf("%s in %s: %w", name, dir, err)
			}
			found[name] = append(found[name], cert)
		}
		if found[name] == nil {
			return nil, fmt.Errorf("%s in %s holds no certificate", name, dir)
		}
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("%s holds no certificates", dir)
	}
	return found, nil
}

// readPair reads a certificate and its key, which only its owner may access. It returns nil if
// there is no key.
func readPair(dir, certFile, keyFile string) (*tls.Certificate, error) {
	key, err := ReadSecret(filepath.Join(dir, keyFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	cert, err := readText(filepath.Join(dir, certFile))
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", certFile, err)
	}
	return &pair, nil
}

// maxSecret is the size limit of a key or token file, in bytes.
const maxSecret = 64 << 10

// ReadSecret reads a key or token file of at most 64 KiB that only its owner can access.
func ReadSecret(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.Mode().Perm()&0o077 != 0 {
		return nil, fmt.Errorf("%s can be read by others (mode %o): chmod 600 it, and replace the secret if it may have been exposed", path, info.Mode().Perm())
	}
	text, err := io.ReadAll(io.LimitReader(f, maxSecret+1)) // a pipe has no size
	if err != nil {
		return nil, err
	}
	if len(text) > maxSecret {
		return nil, fmt.Errorf("%s is larger than %d KiB: not a key or token file", path, maxSecret>>10)
	}
	return decodeText(text)
}

// readText reads and decodes a text file.
func readText(path string) ([]byte, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return decodeText(text)
}

// decodeText removes a byte order mark and converts UTF-16, both of which some editors write.
func decodeText(text []byte) ([]byte, error) {
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), text)
	return text, err
}

// loaded returns the credentials in effect, without reloading the files.
func (i *Identity) loaded() *credentials {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.credentials
}

// current reloads the files and returns the credentials in effect.
func (i *Identity) current() *credentials {
	fresh, err := read(i.dir)
	revoked, unreadable := readRevoked(i.dir, i.loaded().revoked)
	i.mu.Lock()
	defer i.mu.Unlock()
	var found []problem
	if err != nil {
		found = append(found, fault("cannot reload the certificates, so the previous ones stay in effect: %v", err))
		kept := *i.credentials
		fresh = &kept
	}
	fresh.revoked = revoked
	if unreadable != nil {
		fresh.revoked = i.credentials.revoked
		found = append(found, fault("a revocation is not in effect: %v", unreadable))
	}
	i.credentials = fresh
	found = append(found, fresh.revoked.problems(fresh.authorities)...)
	i.setProblems(append(found, fresh.age(time.Now())...))
	return fresh
}

// Certificate returns the process's own certificate, even if it is invalid, or nil if there is
// none.
func (i *Identity) Certificate() *x509.Certificate {
	if own := i.current().own; own != nil {
		return own.Leaf
	}
	return nil
}

// Valid returns an error if the process's own certificate is expired or not yet valid.
func (i *Identity) Valid() error {
	cert := i.Certificate()
	if now := time.Now(); cert != nil && (now.After(cert.NotAfter) || now.Before(cert.NotBefore)) {
		return fmt.Errorf("the certificate in %s is valid from %s to %s, but this machine's clock shows %s: correct the clock, or create a new certificate with localsnap cert",
			i.dir, cert.NotBefore.Format(time.DateTime), cert.NotAfter.Format(time.DateTime), now.UTC().Format(time.DateTime))
	}
	return nil
}

// Serves returns an error unless the process's certificate allows it to accept connections in the
// given role at host. An empty host matches any.
func (i *Identity) Serves(role Role, host string) error {
	cert := i.Certificate()
	if cert == nil {
		return fmt.Errorf("%s has no %s: create one with localsnap cert node", i.dir, serverCert)
	}
	if holder := HolderOf(cert); !holder.Is(role) {
		return fmt.Errorf("the certificate in %s is for %q, not for a %s: create one with localsnap cert node --role %[3]s", i.dir, holder, role)
	}
	if host == "" {
		return nil
	}
	if err := cert.VerifyHostname(host); err != nil {
		return fmt.Errorf("the certificate in %s: %w: create one with localsnap cert node --host %s", i.dir, err, quote.Argument(host))
	}
	return nil
}

// Accept returns a server TLS configuration that requires a client certificate with one of the
// roles.
func (i *Identity) Accept(roles ...Role) *tls.Config {
	return i.serve(func(p *credentials) *tls.Config {
		config := i.config(p, roles)
		config.ClientAuth, config.ClientCAs = tls.RequireAndVerifyClientCert, p.trusted
		return config
	})
}

// Meet returns a server TLS configuration that accepts any client. A client certificate is
// optional, and only possession of its key is verified; Caller validates it.
func (i *Identity) Meet() *tls.Config {
	return i.serve(func(p *credentials) *tls.Config {
		config := i.config(p, nil)
		// Send no list of CAs, or clients would withhold certificates from other CAs.
		config.ClientAuth, config.VerifyConnection = tls.RequestClientCert, nil
		return config
	})
}

// serve returns a configuration that calls configure with fresh credentials for each connection.
func (i *Identity) serve(configure func(*credentials) *tls.Config) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			p := i.current()
			if p.own == nil {
				return nil, fmt.Errorf("%s has no certificate", i.dir)
			}
			return configure(p), nil
		},
	}
}

// Caller authenticates the client of a connection that was accepted with Meet. It returns the zero
// Holder if the client presented no certificate. The error explains a rejected certificate, and is
// meant for that client.
func (i *Identity) Caller(state tls.ConnectionState, roles ...Role) (Holder, error) {
	peer, known := PeerOf(state)
	if !known {
		return peer, nil
	}
	p, between := i.current(), x509.NewCertPool()
	for _, cert := range state.PeerCertificates[1:] {
		between.AddCert(cert)
	}
	cert := state.PeerCertificates[0]
	_, err := cert.Verify(x509.VerifyOptions{Roots: p.trusted, Intermediates: between, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	var invalid x509.CertificateInvalidError
	switch {
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		err = fmt.Errorf("the certificate of %q is valid from %s to %s, but the server's clock shows %s",
			peer, cert.NotBefore.Format(time.DateTime), cert.NotAfter.Format(time.DateTime), time.Now().UTC().Format(time.DateOnly+" 15:04"))
	case errors.As(err, new(x509.UnknownAuthorityError)):
		err = fmt.Errorf("the certificate of %q was not issued by this cluster's authority", peer)
	case err == nil:
		err = p.admit(state, roles)
	}
	if err != nil {
		i.log.Warn("rejected a client certificate", "err", err)
		return Holder{}, err
	}
	return peer, nil
}

// config returns the TLS settings that clients and servers share.
func (i *Identity) config(p *credentials, peers []Role) *tls.Config {
	config := &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		// Small initial records help web pages render early, but a block is useful only when it is
		// complete.
		DynamicRecordSizingDisabled: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			err := p.admit(state, peers)
			if err != nil { // log the reason, because the peer sees only "bad certificate"
				i.log.Warn("rejected a peer", "err", err)
			}
			return err
		},
	}
	if p.own != nil {
		config.Certificates = []tls.Certificate{*p.own}
	}
	return config
}

// admit checks the revocation status and roles of a peer whose certificate chain is already
// verified.
func (p *credentials) admit(state tls.ConnectionState, roles []Role) error {
	peer, known := PeerOf(state)
	if !known { // no certificate was required
		return nil
	}
	if err := p.revoked.check(state.PeerCertificates); err != nil {
		return err
	}
	if !peer.Is(roles...) {
		return fmt.Errorf("the certificate of %q has none of the roles %s", peer, join(roles))
	}
	return nil
}

// Reach returns a client TLS configuration. The server's certificate must name host and have one of
// the roles.
func (i *Identity) Reach(host string, roles ...Role) *tls.Config {
	p := i.current()
	config := i.config(p, roles)
	config.ServerName, config.RootCAs = host, p.trusted
	return config
}

// Dialer returns a dial function. The peer's certificate must name the dialed host and have one of
// the roles.
func (i *Identity) Dialer(roles ...Role) func(ctx context.Context, address string) (net.Conn, error) {
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := local.Dial(ctx, address)
		if err != nil || i == nil {
			return conn, err
		}
		host, _, err := net.SplitHostPort(address)
		if err != nil {
			return nil, errors.Join(err, conn.Close())
		}
		secured := i.newConn(conn, i.Reach(host, roles...), tls.Client)
		if err := secured.handshake(ctx); err != nil {
			conn.Close()
			return nil, &net.OpError{Op: "dial", Net: conn.RemoteAddr().Network(), Addr: conn.RemoteAddr(), Err: err}
		}
		return secured, nil
	}
}
