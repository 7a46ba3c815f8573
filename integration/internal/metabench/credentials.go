package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
)

// certificateLife outlasts any run.
const certificateLife = 90 * 24 * time.Hour

func (n *nodes) authorityFile() string       { return filepath.Join(n.dir, "ca", "ca-cert.pem") }
func (n *nodes) balancerCertificate() string { return filepath.Join(n.dir, "balancer.pem") }
func (n *nodes) identityDir(member int) string {
	return filepath.Join(n.dir, fmt.Sprint("tls", member))
}

// certify issues the certificates of the members and of the balancer, and makes the clients trust them.
func (n *nodes) certify() error {
	ca := filepath.Dir(n.authorityFile())
	if err := identity.NewAuthority(ca, 2*certificateLife); err != nil {
		return err
	}

	for i := range members + 1 {
		holder := identity.Holder{Name: memberName(i), Roles: []identity.Role{identity.Server, identity.Chunkserver, identity.Gateway}}
		if i == members {
			holder.Roles = []identity.Role{identity.Balancer}
		}
		if err := identity.Issue(ca, n.identityDir(i), holder, []string{host(i)}, certificateLife); err != nil {
			return err
		}
	}

	certificate, certificateErr := os.ReadFile(filepath.Join(n.identityDir(members), "server-cert.pem"))
	key, keyErr := os.ReadFile(filepath.Join(n.identityDir(members), "server-key.pem"))
	authority, authorityErr := os.ReadFile(n.authorityFile())
	if err := errors.Join(certificateErr, keyErr, authorityErr); err != nil {
		return err
	}

	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(authority)
	transport := http1.Transport.(*http.Transport).Clone()
	transport.TLSClientConfig = &tls.Config{RootCAs: trusted}
	n.scheme, n.http = "https://", &http.Client{Timeout: requestTimeout, Transport: transport}
	return os.WriteFile(n.balancerCertificate(), append(certificate, key...), 0o600)
}

// createToken gives the clients an administrator's token.
func (n *nodes) createToken(ctx context.Context) error {
	secret, err := exec.CommandContext(ctx, n.binary, "token", "create", "root", "--admin", "--force", "--socket", n.adminSocket(0)).Output()
	if err != nil {
		return fmt.Errorf("create a token: %w", err)
	}
	n.token = strings.TrimSpace(string(secret))
	return nil
}
