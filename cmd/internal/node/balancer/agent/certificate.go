package agent

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
)

// renewWithin is the remaining validity below which the node renews the balancer's certificate.
const renewWithin = identity.EnrolledValidity * 2 / 3

// renewCertificate signs a certificate with a new key, unless the present one fits the plan and lasts long enough.
// It has only the role balancer: with the node's own certificate, HAProxy could act as an administrator.
func (a *Agent) renewCertificate(now time.Time) error {
	if a.Identity == nil {
		return nil
	}
	issuer, err := a.Identity.Issuer()
	if err != nil {
		return err
	}

	plan := a.settings.Plan
	until := now.Add(identity.EnrolledValidity)
	if until.After(issuer.Certificate.NotAfter) {
		until = issuer.Certificate.NotAfter
	}

	if pair, err := tls.X509KeyPair(a.settings.Certificate, a.settings.Certificate); err == nil {
		cert := pair.Leaf
		named := cert.VerifyHostname(plan.IP.String()) == nil && slices.Equal(cert.DNSNames, plan.Hosts)
		lasts := cert.NotAfter.Sub(now) > renewWithin || !until.After(cert.NotAfter)
		if named && lasts && bytes.Equal(cert.RawIssuer, issuer.Certificate.RawSubject) {
			return nil
		}
	}

	holder := identity.Holder{Name: a.Name, Roles: []identity.Role{identity.Balancer}}
	signed, err := issuer.SignNewKey(holder, append([]string{plan.IP.String()}, plan.Hosts...), until)
	if err != nil {
		return fmt.Errorf("sign the balancer's certificate: %w", err)
	}
	a.settings.Certificate = signed
	return nil
}
