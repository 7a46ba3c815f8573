package identity

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"os"
	"path/filepath"
	"time"

	"github.com/localsnap/localsnap/internal/durable"
)

// skew is how far a new certificate is backdated, to tolerate clock skew.
const skew = time.Hour

// IssuedAt returns when a certificate was signed, to the second. Its validity begins earlier.
func IssuedAt(cert *x509.Certificate) time.Time { return cert.NotBefore.Add(skew) }

// NewAuthority creates a CA in dir, which must not already contain one. Its key allows
// impersonating any machine or user of the cluster.
func NewAuthority(dir string, valid time.Duration) error {
	if _, err := os.Stat(filepath.Join(dir, authorityKey)); !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s already has an authority: replacing it would invalidate all its certificates", dir)
	}
	for _, key := range []string{serverKey, clientKey} {
		if _, err := os.Stat(filepath.Join(dir, key)); err == nil {
			return fmt.Errorf("%s has the certificates of a machine or user, which would lose their authority: choose another directory", dir)
		}
	}
	template, err := newTemplate(valid)
	if err != nil {
		return err
	}
	template.Subject = pkix.Name{Organization: []string{organization}, CommonName: "authority " + template.SerialNumber.Text(16)[:8]}
	template.IsCA, template.BasicConstraintsValid, template.MaxPathLen = true, true, 1 // allows an Issuer
	template.KeyUsage = x509.KeyUsageCertSign
	return write(dir, authorityCert, authorityKey, template, nil)
}

// Issue signs a new certificate for holder with the CA in the directory authority. The certificate
// is valid for the given host names or IP addresses. Issue writes it, its key and the CA
// certificate to the directory out, replacing existing files, which running processes then reload.
func Issue(authority, out string, holder Holder, hosts []string, valid time.Duration) error {
	signer, err := readAuthority(authority)
	if err != nil {
		return err
	}
	template, err := holder.template(hosts, valid)
	if err != nil {
		return err
	}
	if template.NotAfter.After(signer.Leaf.NotAfter) {
		return fmt.Errorf("the authority itself expires on %s, before the new certificate would", signer.Leaf.NotAfter.Format(time.DateOnly))
	}
	if other, err := readPair(out, authorityCert, authorityKey); err != nil || other != nil && !other.Leaf.Equal(signer.Leaf) {
		return errors.Join(fmt.Errorf("%s has another authority, whose certificate would be replaced: choose another directory", out), err)
	}
	certFile, keyFile := clientCert, clientKey
	if holder.serves() {
		certFile, keyFile = serverCert, serverKey
	}
	if err := write(out, certFile, keyFile, template, signer); err != nil {
		return err
	}
	trusted, err := readText(filepath.Join(authority, authorityCert))
	if err != nil {
		return err
	}
	return replace(filepath.Join(out, authorityCert), trusted, 0o644)
}

// readAuthority reads the certificate and key of the CA in dir.
func readAuthority(dir string) (*tls.Certificate, error) {
	signer, err := readPair(dir, authorityCert, authorityKey)
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	if signer == nil {
		return nil, fmt.Errorf("%s has no authority: create one with localsnap cert ca", dir)
	}
	return signer, nil
}

// template returns the unsigned certificate of h.
func (h Holder) template(hosts []string, valid time.Duration) (*x509.Certificate, error) {
	template, err := newTemplate(valid)
	if err != nil {
		return nil, err
	}
	template.Subject = h.subject()
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if h.serves() {
		template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	}
	return template, h.setHosts(template, hosts)
}

func newTemplate(valid time.Duration) (*x509.Certificate, error) {
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, err
	}
	serial.SetBit(serial, 126, 1) // give all serial numbers the same length
	now := time.Now()
	return &x509.Certificate{SerialNumber: serial, NotBefore: now.Add(-skew), NotAfter: now.Add(valid)}, nil
}

// write creates a key and a certificate for it, which is self-signed if signer is nil. The key is
// written last, so an interrupted attempt leaves no key and can be repeated.
func write(dir, certFile, keyFile string, template *x509.Certificate, signer *tls.Certificate) error {
	key, private, err := newKey()
	if err != nil {
		return err
	}
	if signer == nil {
		signer = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	cert, err := sign(template, signer.Leaf, key.Public(), signer.PrivateKey)
	if err != nil {
		return err
	}
	if err := durable.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := replace(filepath.Join(dir, certFile), cert, 0o644); err != nil {
		return err
	}
	return replace(filepath.Join(dir, keyFile), private, 0o600)
}

// replace atomically and durably writes a file. The mode is set before any content is written.
func replace(path string, text []byte, mode fs.FileMode) error {
	tmp := path + ".tmp"
	if err := os.RemoveAll(tmp); err != nil {
		return err
	}
	f, err := os.OpenFile(tmp, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return durable.Replace(tmp, path)
}
