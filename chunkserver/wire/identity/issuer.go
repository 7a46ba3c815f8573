package identity

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"time"
)

// issuerPrefix begins the common name of an Issuer.
const issuerPrefix = "issuer "

// Issuer is an intermediate CA. Metadata servers hold it, and sign the certificates of machines with
// it, so the key of the root CA can stay off the cluster.
type Issuer struct {
	Certificate *x509.Certificate
	Authorities []byte // the root CA certificates, as the content of ca-cert.pem

	key  crypto.PrivateKey
	text []byte
}

// NewIssuer creates an issuer with the CA in the directory authority. It expires with the CA at the
// latest.
func NewIssuer(authority string, valid time.Duration) (*Issuer, error) {
	root, err := readAuthority(authority)
	if err != nil {
		return nil, err
	}
	if root.Leaf.MaxPathLenZero {
		return nil, fmt.Errorf("the authority in %s was created by an older version and does not allow intermediate certificates: "+
			"replace it as docs/install/security.md describes, or continue with localsnap cert node", authority)
	}
	template, err := newTemplate(min(valid, time.Until(root.Leaf.NotAfter)-time.Second))
	if err != nil {
		return nil, err
	}
	template.Subject = pkix.Name{Organization: []string{organization}, CommonName: issuerPrefix + template.SerialNumber.Text(16)[:8]}
	template.IsCA, template.BasicConstraintsValid, template.MaxPathLenZero = true, true, true
	template.KeyUsage = x509.KeyUsageCertSign
	key, private, err := newKey()
	if err != nil {
		return nil, err
	}
	cert, err := sign(template, root.Leaf, key.Public(), root.PrivateKey)
	if err != nil {
		return nil, err
	}
	trusted, err := readText(filepath.Join(authority, authorityCert))
	if err != nil {
		return nil, err
	}
	return ParseIssuer(slices.Concat(private, cert, trusted))
}

// ParseIssuer is the inverse of [Issuer.PEM]. It rejects an issuer that has expired.
func ParseIssuer(text []byte) (*Issuer, error) {
	pair, err := tls.X509KeyPair(text, text)
	if err != nil {
		return nil, fmt.Errorf("not an issuer from localsnap cert issuer: %w", err)
	}
	s := &Issuer{Certificate: pair.Leaf, key: pair.PrivateKey, text: text}
	for _, der := range pair.Certificate[1:] {
		s.Authorities = append(s.Authorities, encodeCertificate(der)...)
	}
	if !pair.Leaf.IsCA || bytes.Equal(pair.Leaf.RawIssuer, pair.Leaf.RawSubject) {
		return nil, errors.New("not an issuer from localsnap cert issuer: its certificate is not that of an intermediate CA")
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(s.Authorities)
	if _, err := pair.Leaf.Verify(x509.VerifyOptions{Roots: roots}); err != nil {
		return nil, fmt.Errorf("the issuer is not valid: %w", err)
	}
	return s, nil
}

// PEM returns the issuer's private key, its certificate, and the root CA certificates.
func (s *Issuer) PEM() []byte { return s.text }

// Sign returns a certificate for key followed by the issuer's own, in PEM. The certificate is valid
// from the start of the issuer to until, which must not be after the issuer does.
func (s *Issuer) Sign(holder Holder, hosts []string, key crypto.PublicKey, until time.Time) ([]byte, error) {
	if until.After(s.Certificate.NotAfter) {
		return nil, fmt.Errorf("the issuer expires on %s, before the new certificate would", s.Certificate.NotAfter.Format(time.DateOnly))
	}
	template, err := holder.template(hosts, 0)
	if err != nil {
		return nil, err
	}
	// The signer's clock may be ahead. A certificate that began now would then lock its machine out
	// once the clocks are right again.
	template.NotBefore, template.NotAfter = s.Certificate.NotBefore, until
	cert, err := sign(template, s.Certificate, key, s.key)
	if err != nil {
		return nil, err
	}
	return append(cert, encodeCertificate(s.Certificate.Raw)...), nil
}

// SignNewKey is like Sign, for a new key. That key follows the certificates.
func (s *Issuer) SignNewKey(holder Holder, hosts []string, until time.Time) ([]byte, error) {
	key, private, err := newKey()
	if err != nil {
		return nil, err
	}
	chain, err := s.Sign(holder, hosts, key.Public(), until)
	return append(chain, private...), err
}

// Issuer reads the issuer in the certificate directory.
func (i *Identity) Issuer() (*Issuer, error) {
	path := filepath.Join(i.dir, issuerFile)
	text, err := ReadSecret(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s is missing on this metadata server, so it cannot sign certificates: see localsnap cert issuer --help", path)
	}
	if err != nil {
		return nil, err
	}
	s, err := ParseIssuer(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return s, nil
}

// newKey returns a new private key and its PEM encoding.
func newKey() (*ecdsa.PrivateKey, []byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	return key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), err
}

// sign returns a certificate in PEM.
func sign(template, parent *x509.Certificate, key crypto.PublicKey, signer crypto.PrivateKey) ([]byte, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key, signer)
	return encodeCertificate(der), err
}

func encodeCertificate(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}
