package identity

import (
	"crypto/x509"
	"slices"
	"testing"
)

func TestOnlyServersGetAliases(t *testing.T) {
	for _, c := range []struct {
		holder       Holder
		hosts, names []string
	}{
		{Holder{"m1", []Role{Server, Gateway}}, []string{"10.0.0.1"}, []string{AnyServer, "m1"}},
		{Holder{"m1", []Role{Server}}, []string{"m1.example.com", "10.0.0.1"}, []string{"m1.example.com", AnyServer}},
		{Holder{"first server", []Role{Server}}, []string{"10.0.0.1"}, nil},
		{Holder{"m1", []Role{Chunkserver, Gateway}}, []string{"m1.example.com"}, []string{"m1.example.com"}},
		{Holder{"api", []Role{Balancer}}, []string{"10.0.0.10"}, nil},
	} {
		var cert x509.Certificate
		err := c.holder.setHosts(&cert, c.hosts)
		if err != nil || !slices.Equal(cert.DNSNames, c.names) || !slices.Equal(HostsOf(&cert), c.hosts) {
			t.Errorf("%v at %v has the names %v and the hosts %v: %v", c.holder, c.hosts, cert.DNSNames, HostsOf(&cert), err)
		}
	}

	if err := (Holder{"m1", []Role{Gateway}}).setHosts(new(x509.Certificate), []string{AnyServer}); err == nil {
		t.Error("a gateway got the name of the servers")
	}
}
