package identity

import (
	"crypto"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/internal/durable"
)

// This file maintains the certificate directory of a machine whose certificate comes from an Issuer.

// EnrolledValidity is the validity period of a certificate that an Issuer signs for a machine.
const EnrolledValidity = 90 * 24 * time.Hour

// KeyID identifies the key of a certificate. It does not change when the certificate is renewed.
func KeyID(cert *x509.Certificate) string {
	sum := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
	return hex.EncodeToString(sum[:])
}

// Enrollment is the installation of a new key and certificate in a directory. If it is interrupted,
// the next Enrollment resumes with the same key.
type Enrollment struct {
	// Proof is a self-signed certificate, with which a TLS client proves that it has the new key.
	Proof tls.Certificate

	dir string
}

// ErrEnrolled means that a directory already has a machine's key.
var ErrEnrolled = errors.New("this machine already has a certificate")

// BeginEnrollment creates the new key in dir. It returns ErrEnrolled if dir has a key in use, unless
// again is set.
func BeginEnrollment(dir string, again bool) (*Enrollment, error) {
	if _, err := os.Stat(filepath.Join(dir, serverKey)); err == nil && !again {
		return nil, fmt.Errorf("%s: %w", dir, ErrEnrolled)
	}
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	path := filepath.Join(dir, pendingKey)
	text, err := ReadSecret(path)
	if errors.Is(err, fs.ErrNotExist) {
		if _, text, err = newKey(); err == nil {
			err = replace(path, text, 0o600)
		}
	}
	if err != nil {
		return nil, err
	}
	var key any
	if block, _ := pem.Decode(text); block != nil {
		key, _ = x509.ParsePKCS8PrivateKey(block.Bytes) // nil on failure
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("%s holds no private key: delete it and repeat the command", path)
	}
	template, err := newTemplate(time.Hour)
	if err != nil {
		return nil, err
	}
	cert, err := sign(template, template, signer.Public(), signer)
	if err != nil {
		return nil, err
	}
	proof, err := tls.X509KeyPair(cert, text)
	return &Enrollment{proof, dir}, err
}

// Commit installs the certificate chain for the new key, the root CA certificates and, unless it is
// empty, the issuer. The files get the owner of the directory. Renaming the key is the commit point.
func (e *Enrollment) Commit(chain, authorities, issuer []byte) error {
	if err := checkChain(chain, e.Proof.Leaf, authorities); err != nil {
		return err
	}
	info, err := os.Stat(e.dir)
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	give := func(path string) error {
		if int(owner.Uid) == os.Geteuid() {
			return nil
		}
		return os.Lchown(path, int(owner.Uid), int(owner.Gid))
	}
	for _, file := range []struct {
		name string
		text []byte
		mode fs.FileMode
	}{{authorityCert, authorities, 0o644}, {issuerFile, issuer, 0o600}, {serverCert, chain, 0o644}} {
		path := filepath.Join(e.dir, file.name)
		if len(file.text) == 0 { // the machine may have been a server before
			err = os.RemoveAll(path)
		} else if err = replace(path, file.text, file.mode); err == nil {
			err = give(path)
		}
		if err != nil {
			return err
		}
	}
	key := filepath.Join(e.dir, pendingKey)
	if err := give(key); err != nil {
		return err
	}
	return durable.Replace(key, filepath.Join(e.dir, serverKey))
}

// Abort discards the new key, after the cluster has rejected it.
func (e *Enrollment) Abort() error { return os.Remove(filepath.Join(e.dir, pendingKey)) }

// checkChain returns an error unless chain is a valid certificate, with its intermediates, for the key
// of like.
func checkChain(chain []byte, like *x509.Certificate, authorities []byte) error {
	block, rest := pem.Decode(chain)
	if block == nil {
		return errors.New("the new certificate is not in PEM format")
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return fmt.Errorf("the new certificate: %w", err)
	}
	if KeyID(cert) != KeyID(like) {
		return errors.New("the new certificate is for another key")
	}
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	options.Roots.AppendCertsFromPEM(authorities)
	options.Intermediates.AppendCertsFromPEM(rest)
	if _, err := cert.Verify(options); err != nil {
		return fmt.Errorf("the new certificate is not valid on this machine; check its clock and %s: %w", authorityCert, err)
	}
	return nil
}

// Enrolled reports whether the process's certificate comes from an Issuer.
func (i *Identity) Enrolled() bool {
	if i == nil {
		return false
	}
	own := i.Certificate()
	return own != nil && strings.HasPrefix(own.Issuer.CommonName, issuerPrefix)
}

// Revoked reports whether the process's own revocation lists contain its key, its certificate or the
// issuer of that.
func (i *Identity) Revoked() bool {
	p := i.current()
	return p.own != nil && slices.ContainsFunc(p.own.Certificate, func(der []byte) bool {
		cert, err := x509.ParseCertificate(der)
		return err == nil && p.revoked.has(cert)
	})
}

// Authorities returns the trusted root CA certificates, in PEM.
func (i *Identity) Authorities() ([]byte, error) {
	return readText(filepath.Join(i.dir, authorityCert))
}

// Renew replaces the certificate of an enrolled process with chain. The key stays the same, so one
// rename suffices.
func (i *Identity) Renew(chain []byte) error {
	authorities, err := i.Authorities()
	if err != nil {
		return err
	}
	if err := checkChain(chain, i.Certificate(), authorities); err != nil {
		return err
	}
	return replace(filepath.Join(i.dir, serverCert), chain, 0o644)
}

// RevokeKeys permanently rejects the peers whose keys have these IDs. It never removes an ID, so
// restoring old metadata does not undo a revocation. Calls must not overlap.
func (i *Identity) RevokeKeys(ids []string) error {
	path := filepath.Join(i.dir, revokedKeysFile)
	text, err := readText(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	listed := make(map[string]bool)
	for _, id := range strings.Fields(string(text)) {
		listed[id] = true
	}
	var added []string
	for _, id := range ids {
		if !listed[id] {
			added = append(added, id)
		}
	}
	if len(added) == 0 {
		return nil
	}
	lines := strings.TrimSpace(strings.TrimSpace(string(text)) + "\n" + strings.Join(added, "\n"))
	return replace(path, []byte(lines+"\n"), 0o644)
}
