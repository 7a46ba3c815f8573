package identity

import (
	"crypto/x509"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
)

// AnyServer is a DNS name in the certificates of all metadata servers, and in no others. nginx expects it of a server
// that it lists by name, because it knows only the IP address of a connection.
const AnyServer = "server.localsnap.invalid"

var hostName = regexp.MustCompile(`^[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*$`)

// setHosts makes a certificate valid for host names and IP addresses. For a server, it adds aliases after the names.
func (h Holder) setHosts(template *x509.Certificate, hosts []string) error {
	for _, host := range hosts {
		switch ip := net.ParseIP(host); {
		case ip != nil:
			template.IPAddresses = append(template.IPAddresses, ip)
		case strings.EqualFold(host, AnyServer):
			return fmt.Errorf("the host name %s is reserved: choose another one", host)
		default:
			template.DNSNames = append(template.DNSNames, host)
		}
	}

	if !h.Is(Server) {
		return nil
	}
	switch {
	case len(template.DNSNames) > 0:
		template.DNSNames = append(template.DNSNames, AnyServer)
	case hostName.MatchString(h.Name):
		// Balancers know such a server by its common name, which they ignore once there is a DNS name.
		template.DNSNames = []string{AnyServer, h.Name}
	}
	return nil
}

// HostsOf returns the host names and IP addresses for which a certificate was requested.
func HostsOf(cert *x509.Certificate) []string {
	hosts := append([]string{}, cert.DNSNames...)
	if aliases := slices.Index(hosts, AnyServer); aliases >= 0 {
		hosts = hosts[:aliases]
	}

	for _, ip := range cert.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	return hosts
}
