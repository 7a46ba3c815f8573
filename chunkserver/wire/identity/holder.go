package identity

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net"
	"slices"
	"strings"
)

// Role is a capacity in which the holder of a certificate may act.
type Role string

const (
	// Server, Chunkserver and Gateway are the processes of a cluster.
	Server      Role = "server"
	Chunkserver Role = "chunkserver"
	Gateway     Role = "gateway"
	// Balancer is a load balancer in front of the servers. Only users accept it as a server.
	Balancer Role = "balancer"
	// User owns volumes. The holder's name is the user name.
	User Role = "user"
	// Admin is a User who may act for any user and administer the cluster.
	Admin Role = "admin"
)

// Holder is the subject of a certificate. A machine may have several roles.
type Holder struct {
	Name  string
	Roles []Role
}

// organization marks the certificates of this package.
const organization = "localsnap"

// subject encodes h as the subject of a certificate.
func (h Holder) subject() pkix.Name {
	name := pkix.Name{Organization: []string{organization}, CommonName: h.Name}
	for _, r := range h.Roles {
		name.OrganizationalUnit = append(name.OrganizationalUnit, string(r))
	}
	return name
}

// HolderOf decodes the subject of a certificate.
func HolderOf(cert *x509.Certificate) Holder {
	h := Holder{Name: cert.Subject.CommonName}
	for _, r := range cert.Subject.OrganizationalUnit {
		h.Roles = append(h.Roles, Role(r))
	}
	return h
}

// Is reports whether the holder has any of these roles.
func (h Holder) Is(roles ...Role) bool {
	return slices.ContainsFunc(roles, func(r Role) bool { return slices.Contains(h.Roles, r) })
}

// serves reports whether the holder accepts connections.
func (h Holder) serves() bool { return h.Is(Server, Chunkserver, Gateway, Balancer) }

func (h Holder) String() string {
	if len(h.Roles) == 0 {
		return h.Name
	}
	return join(h.Roles) + " " + h.Name
}

func join(roles []Role) string {
	var words []string
	for _, r := range roles {
		words = append(words, string(r))
	}
	return strings.Join(words, ",")
}

// PeerOf returns the holder of the peer's certificate, if it presented one.
func PeerOf(state tls.ConnectionState) (h Holder, known bool) {
	if len(state.PeerCertificates) == 0 {
		return Holder{}, false
	}
	return HolderOf(state.PeerCertificates[0]), true
}

// Expect returns an error for a TLS connection whose peer lacks the role. It accepts plain
// connections.
func Expect(conn net.Conn, role Role) error {
	secured, ok := conn.(interface{ ConnectionState() tls.ConnectionState })
	if !ok {
		return nil
	}
	if peer, _ := PeerOf(secured.ConnectionState()); !peer.Is(role) {
		return fmt.Errorf("%v has the certificate of %q, which lacks the role %s", conn.RemoteAddr(), peer, role)
	}
	return nil
}
