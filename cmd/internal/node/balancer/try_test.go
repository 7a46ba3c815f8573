package balancer

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

func TestTryNamesTheFailure(t *testing.T) {
	trusted := x509.NewCertPool()
	serve := func(cluster string, status int, start func(*httptest.Server)) net.Listener {
		s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set(inventory.HeaderCluster, cluster)
			w.WriteHeader(status)
		}))
		s.Config.ErrorLog = log.New(io.Discard, "", 0)
		start(s)
		t.Cleanup(s.Close)
		if s.Certificate() != nil {
			trusted.AddCert(s.Certificate())
		}
		return s.Listener
	}
	listen := func() net.Listener {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		return l
	}
	withTLS, closed := (*httptest.Server).StartTLS, listen()

	cases := []struct {
		at          net.Listener
		authorities *x509.CertPool
		want        string
		foreign     bool
	}{
		{serve("own", http.StatusOK, withTLS), trusted, "<nil>", false},
		{serve("own", http.StatusServiceUnavailable, withTLS), trusted, "status 503", false},
		{serve("own", http.StatusOK, withTLS), x509.NewCertPool(), "has not issued", true},
		{serve("other", http.StatusOK, withTLS), trusted, `cluster "other"`, true},
		{serve("own", http.StatusOK, (*httptest.Server).Start), trusted, "without TLS", true},
		{closed, trusted, "connection refused", false},
		{listen(), trusted, "nothing answers", false},
	}
	closed.Close()

	for _, c := range cases {
		err := Try(t.Context(), netip.MustParseAddrPort(c.at.Addr().String()), "own", c.authorities)
		if !strings.Contains(fmt.Sprint(err), c.want) || errors.Is(err, ErrForeign) != c.foreign {
			t.Errorf("got %v, want %s", err, c.want)
		}
	}
}
