package client

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"reflect"
	"strings"
)

// URLs returns the base URLs of the client's servers. See [New] for the scheme of an address that has none.
func (c *Client) URLs() []string {
	var urls []string
	for _, server := range c.servers {
		urls = append(urls, c.urlOf(server))
	}
	return urls
}

func (c *Client) urlOf(server string) string {
	switch {
	case hasScheme(server):
		return server
	case configuresTLS(c.HTTP):
		return "https://" + server
	}
	return "http://" + server
}

// checkTokenIsSafe returns an error if the client would send a token over the network without TLS, and its caller
// has not asked for that. It checks all servers, so that the mistake shows before a failover.
func (c *Client) checkTokenIsSafe() error {
	if c.Token == "" && c.ReloadToken == nil {
		return nil
	}

	for _, server := range c.servers {
		if !hasScheme(server) && !isLoopback(server) && !configuresTLS(c.HTTP) {
			return fmt.Errorf("the token would be sent to %s unencrypted: write https://%[1]s, or http://%[1]s if you trust the network", server)
		}
	}
	return nil
}

func hasScheme(server string) bool { return strings.Contains(server, "://") }

func isLoopback(server string) bool {
	parsed, err := url.Parse("//" + server)
	if err != nil {
		return false
	}
	return strings.EqualFold(parsed.Hostname(), "localhost") || net.ParseIP(parsed.Hostname()).IsLoopback()
}

// configuresTLS reports whether the transport of h has any setting for TLS.
func configuresTLS(h *http.Client) bool {
	transport, isStandard := h.Transport.(*http.Transport)
	if !isStandard {
		return false
	}

	// At its first use, a transport adds a configuration that has only NextProtos. Clone waits for that.
	transport = transport.Clone()
	config := transport.TLSClientConfig
	hasSettings := config != nil && !reflect.DeepEqual(config, &tls.Config{NextProtos: config.NextProtos})
	return hasSettings || transport.DialTLSContext != nil
}
