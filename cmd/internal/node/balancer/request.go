package balancer

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/internal/vip"
)

// A Request asks the supervisor to serve the cluster's address.
type Request struct {
	Cluster uuid.UUID
	IP      netip.Addr // the cluster's address
	Self    netip.Addr // the node's main address
	Servers []Server   // in the order in which their machines take over
	Version uint64     // of the setting; 0 while a client lacks its token

	Authorities [][]byte                // the cluster's CA certificates, in DER
	Certificate []byte                  // the balancer's chain and key, in PEM
	Tokens      map[netip.Prefix]string `json:",omitempty"` // by client of the plain port

	Yield    bool `json:",omitempty"` // see inventory.BalancerPlan
	Wait     bool `json:",omitempty"` // likewise
	Isolated bool `json:",omitempty"` // the node has lost contact with the leader
}

// Server is a metadata server.
type Server struct {
	Name    string // in its certificate
	Address netip.AddrPort
}

// These admit no character that has a meaning in a configuration file.
var (
	serverName  = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,252}$`)
	tokenSecret = regexp.MustCompile(`^[0-9a-f]{64}$`)
)

// Check returns an error unless each value is safe in a configuration file. The error quotes no secret.
func (r Request) Check() error {
	if err := vip.CheckIP(r.IP); err != nil {
		return err
	}
	if !r.Self.Is4() || r.Self == r.IP {
		return fmt.Errorf("the node's own address %.64q must be an IPv4 address other than the cluster's", r.Self)
	}
	return errors.Join(r.checkServers(), r.checkTokens(), r.checkCertificates())
}

func (r Request) checkServers() error {
	if len(r.Servers) == 0 || len(r.Servers) > vip.MaxServers {
		return fmt.Errorf("the number of metadata servers with a known address is %d, but must be from 1 to %d", len(r.Servers), vip.MaxServers)
	}

	for _, s := range r.Servers {
		ip := s.Address.Addr()
		reachable := ip.IsGlobalUnicast() && ip.Zone() == "" && s.Address.Port() != 0
		switch {
		case !serverName.MatchString(s.Name):
			return fmt.Errorf("the name of server %.64q is not a host name, so HAProxy cannot check its certificate", s.Name)
		case !reachable || ip == r.IP:
			return fmt.Errorf("the balancer cannot use server %s at %.64q", s.Name, s.Address)
		}
	}
	return nil
}

func (r Request) checkTokens() error {
	if len(r.Tokens) > vip.MaxClients {
		return fmt.Errorf("the plain port has %d clients; the limit is %d", len(r.Tokens), vip.MaxClients)
	}

	for client, secret := range r.Tokens {
		if err := vip.CheckClient(client); err != nil {
			return err
		}
		if !tokenSecret.MatchString(secret) {
			return fmt.Errorf("the token of client %s is malformed", client)
		}
	}
	return nil
}

func (r Request) checkCertificates() error {
	if len(r.Authorities) == 0 {
		return errors.New("the cluster's CA certificate is missing")
	}
	for _, der := range r.Authorities {
		if _, err := x509.ParseCertificate(der); err != nil {
			return fmt.Errorf("the cluster's CA certificate: %w", err)
		}
	}

	pair, err := r.KeyPair()
	if err != nil {
		return fmt.Errorf("the balancer's certificate: %w", err)
	}
	if holder := identity.HolderOf(pair.Leaf); !slices.Equal(holder.Roles, []identity.Role{identity.Balancer}) {
		return fmt.Errorf("the certificate of %.64q must have only the role %s", holder, identity.Balancer)
	}
	for _, name := range pair.Leaf.DNSNames {
		if err := vip.CheckHost(name); err != nil {
			return fmt.Errorf("the balancer's certificate: %w", err)
		}
	}
	return pair.Leaf.VerifyHostname(r.IP.String())
}

// KeyPair decodes the balancer's certificate.
func (r Request) KeyPair() (tls.Certificate, error) {
	return tls.X509KeyPair(r.Certificate, r.Certificate)
}
