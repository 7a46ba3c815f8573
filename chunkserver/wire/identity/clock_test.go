package identity

import (
	"crypto/x509"
	"encoding/pem"
	"testing"
	"testing/synctest"
	"time"
)

// A certificate that was signed while the clock was ahead is valid once the clock is right again.
func TestSignWithClockAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const day = 24 * time.Hour
		ca := t.TempDir()
		if err := NewAuthority(ca, 3650*day); err != nil {
			t.Fatal(err)
		}
		issuer, err := NewIssuer(ca, 3000*day)
		if err != nil {
			t.Fatal(err)
		}
		key, _, err := newKey()
		if err != nil {
			t.Fatal(err)
		}
		right := time.Now()
		time.Sleep(45 * day)
		chain, err := issuer.Sign(Holder{Name: "m2", Roles: []Role{Gateway}}, []string{"10.0.0.2"}, key.Public(), time.Now().Add(EnrolledValidity))
		if err != nil {
			t.Fatal(err)
		}
		block, _ := pem.Decode(chain)
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			t.Fatal(err)
		}
		if cert.NotBefore.After(right) {
			t.Errorf("the certificate begins at %v, after %v", cert.NotBefore, right)
		}
	})
}
