package client

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// Open returns a client with the servers, the token and the CA of an invitation, which is the line that
// "localsnap token create --invite" prints. It sends no request.
//
// The client trusts only the cluster's own servers and balancers. If the invitation names a balancer by its https URL,
// the client also accepts a certificate from the system's authorities.
func Open(invitation string) (*Client, error) {
	i, err := ParseInvitation(invitation)
	if err != nil {
		return nil, err
	}
	return open(i, i.MayBePublic())
}

// OpenLogin is like [Open], for the login that "localsnap login" has saved. It reads the files once, so a later login
// does not affect the client. Its error wraps [io/fs.ErrNotExist] if the user has not logged in.
func OpenLogin() (*Client, error) {
	i, err := savedInvitation()
	if err != nil {
		return nil, fmt.Errorf("read the saved login: %w; run localsnap login", err)
	}
	return open(i, false) // a login keeps the CA only if its servers need it
}

func savedInvitation() (Invitation, error) {
	path, err := LoginPath()
	if err != nil {
		return Invitation{}, err
	}
	login, err := ReadLogin(path)
	if err != nil {
		return Invitation{}, err
	}
	return login.invitation()
}

// open returns the client of an invitation. mayBePublic adds the system's authorities to the invitation's CA.
func open(i Invitation, mayBePublic bool) (*Client, error) {
	servers := i.Servers
	if i.CA != "" || slices.ContainsFunc(servers, isHTTPS) {
		servers = httpsURLs(servers)
	}

	c := New(servers...)
	c.Token = i.Token
	if i.CA == "" {
		return c, nil
	}

	roots := x509.NewCertPool()
	if mayBePublic {
		system, err := x509.SystemCertPool()
		if err != nil {
			return nil, fmt.Errorf("read the system's authorities: %w", err)
		}
		roots = system
	}

	config, err := clusterTLS([]byte(i.CA), roots)
	if err != nil {
		return nil, err
	}
	c.HTTP.Transport.(*http.Transport).TLSClientConfig = config
	return c, nil
}

const httpsScheme = "https://"

func isHTTPS(server string) bool { return strings.HasPrefix(server, httpsScheme) }

// httpsURLs returns the https URLs of servers. It omits the default port, because some balancers compare the header
// Host with their bare name.
func httpsURLs(servers []string) (urls []string) {
	for _, server := range servers {
		host := strings.TrimPrefix(server, httpsScheme)
		urls = append(urls, httpsScheme+strings.TrimSuffix(host, ":443"))
	}
	return urls
}

// clusterTLS returns settings that accept the servers and balancers of the cluster with the given CA, and any certificate
// from the other roots. It adds the CA to those roots.
func clusterTLS(ca []byte, roots *x509.CertPool) (*tls.Config, error) {
	var authorities []*x509.Certificate
	for block, rest := pem.Decode(ca); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			authorities = append(authorities, cert)
			roots.AddCert(cert)
		}
	}
	if len(authorities) == 0 {
		return nil, errors.New("the invitation's CA holds no certificate: ask an administrator for a new invitation")
	}

	isOfCluster := func(chain []*x509.Certificate) bool {
		return slices.ContainsFunc(authorities, chain[len(chain)-1].Equal)
	}
	verify := func(state tls.ConnectionState) error {
		if !slices.ContainsFunc(state.VerifiedChains, isOfCluster) {
			return nil // a public certificate has no role
		}
		return checkRole(state.PeerCertificates)
	}
	return &tls.Config{RootCAs: roots, VerifyConnection: verify}, nil
}

// checkRole rejects a peer that is neither a metadata server nor a balancer. The cluster's CA also signs the
// certificates of gateways and chunkservers, which must not receive a user's token.
func checkRole(peer []*x509.Certificate) error {
	subject := peer[0].Subject
	if slices.Contains(subject.OrganizationalUnit, "server") || slices.Contains(subject.OrganizationalUnit, "balancer") {
		return nil
	}

	err := fmt.Errorf("the certificate of %q has neither the role server nor balancer", subject.CommonName)
	return &tls.CertificateVerificationError{UnverifiedCertificates: peer, Err: err}
}
