package login

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/localsnap/localsnap/cluster/address"
)

// HTTPSPort is the port of an https URL that names none.
const HTTPSPort = 443

const httpsScheme = "https://"

// An Endpoint is an address at which a user reaches the API: that of a metadata server, or of a load balancer.
// Unlike the [address.Server] of a role, it remembers whether it was written as an https URL.
type Endpoint struct {
	address.Server
	HTTPS bool
}

// UnmarshalText accepts HOST:PORT and URLs. Only an https URL may omit the port.
func (e *Endpoint) UnmarshalText(text []byte) error {
	var host string
	host, e.HTTPS = strings.CutPrefix(string(text), httpsScheme)
	if !e.HTTPS {
		return e.Server.UnmarshalText(text)
	}

	host = strings.TrimSuffix(host, "/")
	if strings.ContainsAny(host, "/?#@, \t\n") { // the error omits the URL, which may contain a password
		return fmt.Errorf("a server's URL can have only a host and a port, as in %sdisks.example.com:5555", httpsScheme)
	}
	if (&url.URL{Host: host}).Port() == "" {
		host = fmt.Sprintf("%s:%d", host, HTTPSPort)
	}
	return e.Server.UnmarshalText([]byte(host))
}

// String returns the text that UnmarshalText reads.
func (e Endpoint) String() string {
	if e.HTTPS {
		return httpsScheme + e.Server.String()
	}
	return e.Server.String()
}

// Addresses returns the addresses of the endpoints, and reports whether any of them is an https URL.
func Addresses(endpoints []Endpoint) (servers []address.Server, https bool) {
	for _, e := range endpoints {
		servers = append(servers, e.Server)
		https = https || e.HTTPS
	}
	return servers, https
}
