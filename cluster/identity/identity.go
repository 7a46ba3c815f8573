// Package identity is how the parts of a cluster know each other: certificates
// that the cluster's own authority has signed, and TLS 1.3 between their holders.
//
// # The story
//
// An authority is a key in a directory ([NewAuthority]). It signs certificates
// ([Issue]), each of which says whom it speaks of ([Holder]): a machine, the
// roles that it may play and where it is reached; or a user. A process opens the
// directory that was made for it ([Open]). From then on everybody whom it calls or
// accepts must show a certificate of the same authority, with a role that is
// allowed there.
//
// A directory holds, by the names that clients of NBD look for, too:
//
//	ca-cert.pem                       the authority; two of them while one replaces the other
//	server-cert.pem, server-key.pem   of a machine
//	client-cert.pem, client-key.pem   of a user; those who have tokens go without
//	revoked                           serial numbers of certificates that are refused, one a line, and comments
//	                                  behind #; may be missing
//
// # Invariants
//
//   - The files are read for each handshake, so that a renewed or revoked
//     certificate counts from the next connection on. If the certificates can't
//     be used, as when they are half replaced, those that were read before hold.
//   - Nothing keeps a revocation from counting but its own line.
//   - What is wrong with the files is logged when it is found, and once a day
//     from then on, and [Identity.Troubles] tells it.
//   - A key that others than its owner can read is refused.
//   - A session is never resumed: each connection proves anew who is there.
//
// # Limits
//
//   - A connection outlives the certificates that it was made with.
//   - A role is not bound to a place in the cluster: any chunkserver's certificate
//     speaks for any chunkserver, as far as its hosts allow.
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

	"github.com/localsnap/localsnap/cluster/local"
)

const (
	authorityCert, authorityKey = "ca-cert.pem", "ca-key.pem"
	serverCert, serverKey       = "server-cert.pem", "server-key.pem"
	clientCert, clientKey       = "client-cert.pem", "client-key.pem"
	revokedFile                 = "revoked"
)

// Identity is who a process is. Its methods may be called concurrently. Those
// that make connections make plain ones if the Identity is nil: that of a process
// on a network that is trusted.
type Identity struct {
	dir string
	log *slog.Logger

	mu       sync.Mutex
	papers   *papers
	troubles []trouble
}

// papers is what the files of a directory say.
type papers struct {
	own     *tls.Certificate // nil: none
	trusted *x509.CertPool
	revoked map[string]bool // by serial number, in hexadecimal
}

// Open reads the directory that was made for this process. Its certificate may have
// ended, and be replaced later: see Valid.
func Open(dir string, log *slog.Logger) (*Identity, error) {
	papers, err := read(dir)
	if err == nil {
		var unreadable []error
		if papers.revoked, unreadable = readRevoked(dir); papers.revoked == nil {
			err = unreadable[0]
		}
	}
	if err != nil {
		return nil, fmt.Errorf("certificates in %s: %w", dir, err)
	}
	i := &Identity{dir: dir, log: log, papers: papers}
	i.current()
	return i, nil
}

// read reads the certificates in a directory.
func read(dir string) (*papers, error) {
	p := &papers{trusted: x509.NewCertPool()}
	text, err := readText(filepath.Join(dir, authorityCert))
	if err != nil {
		return nil, err
	}
	if !p.trusted.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s holds no certificate", authorityCert)
	}
	p.own, err = readPair(dir, serverCert, serverKey)
	if p.own == nil && err == nil {
		p.own, err = readPair(dir, clientCert, clientKey)
	}
	return p, err
}

// Certificates returns all that are in a directory, by the names of their files.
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

// readPair reads a certificate and its key, which must be its owner's alone. It
// returns nil if there is no key.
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
		return nil, fmt.Errorf("%s can be read by others (mode %o): chmod 600 it, and replace what it holds if somebody may have", path, info.Mode().Perm())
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

// current returns the papers that hold now.
func (i *Identity) current() *papers {
	fresh, err := read(i.dir)
	revoked, unreadable := readRevoked(i.dir)
	i.mu.Lock()
	defer i.mu.Unlock()
	var found []trouble
	if err != nil {
		found = append(found, fault("the certificates can't be read anew, and those read before hold: %v", err))
		kept := *i.papers
		fresh = &kept
	}
	if fresh.revoked = revoked; revoked == nil {
		fresh.revoked = i.papers.revoked
	}
	i.papers = fresh
	for _, err := range unreadable {
		found = append(found, fault("whom this was to refuse is let in: %v", err))
	}
	i.note(append(found, fresh.age(time.Now())...))
	return fresh
}

// Certificate returns the process' own certificate, valid or not, or nil if it has
// none.
func (i *Identity) Certificate() *x509.Certificate {
	if own := i.current().own; own != nil {
		return own.Leaf
	}
	return nil
}

// Valid returns an error if the process' own certificate is not valid now.
func (i *Identity) Valid() error {
	cert := i.Certificate()
	if now := time.Now(); cert != nil && (now.After(cert.NotAfter) || now.Before(cert.NotBefore)) {
		return fmt.Errorf("the certificate in %s is valid from %s to %s: make another with localsnap cert",
			i.dir, cert.NotBefore.Format(time.DateTime), cert.NotAfter.Format(time.DateTime))
	}
	return nil
}

// Serves returns an error unless the process can show that it has a role at a
// host, as it must when others connect to it. An empty host is any.
func (i *Identity) Serves(role Role, host string) error {
	cert := i.Certificate()
	if cert == nil {
		return fmt.Errorf("%s has no %s: localsnap cert node makes one", i.dir, serverCert)
	}
	if holder := HolderOf(cert); !holder.Is(role) {
		return fmt.Errorf("the certificate in %s is of %q, not of a %s: make one with localsnap cert node --role %[3]s", i.dir, holder, role)
	}
	if host == "" {
		return nil
	}
	if err := cert.VerifyHostname(host); err != nil {
		return fmt.Errorf("the certificate in %s: %w: make one with localsnap cert node --host %s", i.dir, err, host)
	}
	return nil
}

// Accept returns how a server secures connections with callers who must have one of
// the roles.
func (i *Identity) Accept(roles ...Role) *tls.Config {
	return i.serve(func(p *papers) *tls.Config {
		config := i.config(p, roles)
		config.ClientAuth, config.ClientCAs = tls.RequireAndVerifyClientCert, p.trusted
		return config
	})
}

// Meet returns how a server secures connections with anybody. Callers may show a
// certificate, of which nothing is known but that they have its key: Caller judges it.
func (i *Identity) Meet() *tls.Config {
	return i.serve(func(p *papers) *tls.Config {
		config := i.config(p, nil)
		// Told who is trusted, callers would keep back what another authority has signed.
		config.ClientAuth, config.VerifyConnection = tls.RequestClientCert, nil
		return config
	})
}

// serve has a configuration made for each connection, of what holds by then.
func (i *Identity) serve(configure func(*papers) *tls.Config) *tls.Config {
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

// Caller returns who has made a connection to a server that meets anybody, or the
// zero Holder if the caller has shown no certificate. The error says why a
// certificate counts for nothing, in words for whoever has shown it.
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
		err = fmt.Errorf("the certificate of %q is valid from %s to %s", peer, cert.NotBefore.Format(time.DateTime), cert.NotAfter.Format(time.DateTime))
	case errors.As(err, new(x509.UnknownAuthorityError)):
		err = fmt.Errorf("the certificate of %q is of another authority than this cluster's", peer)
	case err == nil:
		err = p.admit(state, roles)
	}
	if err != nil {
		i.log.Warn("a certificate counts for nothing", "err", err)
		return Holder{}, err
	}
	return peer, nil
}

// config is what both ends of a connection have in common.
func (i *Identity) config(p *papers, peers []Role) *tls.Config {
	config := &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		// Small records at first would help pages to be shown early. Blocks
		// are of use only when they are complete.
		DynamicRecordSizingDisabled: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			err := p.admit(state, peers)
			if err != nil { // the peer hears no more than that its certificate is bad
				i.log.Warn("peer is refused", "err", err)
			}
			return err
		},
	}
	if p.own != nil {
		config.Certificates = []tls.Certificate{*p.own}
	}
	return config
}

// admit decides on a peer whose certificate is the authority's and has not
// expired.
func (p *papers) admit(state tls.ConnectionState, roles []Role) error {
	peer, known := PeerOf(state)
	if !known { // and none was required
		return nil
	}
	if serial := state.PeerCertificates[0].SerialNumber.Text(16); p.revoked[serial] {
		return fmt.Errorf("certificate %s of %q is revoked", serial, peer)
	}
	if !peer.Is(roles...) {
		return fmt.Errorf("the certificate of %q is none of: %s", peer, join(roles))
	}
	return nil
}

// Reach returns how a client secures a connection to a host, whose certificate must name it and
// have one of the roles.
func (i *Identity) Reach(host string, roles ...Role) *tls.Config {
	p := i.current()
	config := i.config(p, roles)
	config.ServerName, config.RootCAs = host, p.trusted
	return config
}

// Dialer returns a function that connects to peers, who must have one of the
// roles, at the addresses that their certificates name.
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
		secured := newConn(conn, i.Reach(host, roles...), tls.Client)
		if err := secured.greet(ctx); err != nil {
			conn.Close()
			return nil, &net.OpError{Op: "dial", Net: conn.RemoteAddr().Network(), Addr: conn.RemoteAddr(), Err: err}
		}
		return secured, nil
	}
}
