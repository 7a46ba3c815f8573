package main

import (
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/role/scrape"
)

const testDay = 24 * time.Hour

// A role starts with an expired certificate, because it can be renewed in place, and
// presents it to doctor. A client with an expired certificate gets an error.
func TestExpiredCertificate(t *testing.T) {
	t.Parallel()
	ca := filepath.Join(t.TempDir(), "ca")
	if err := identity.NewAuthority(ca, 2*testDay); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := identity.Issue(ca, dir, identity.Holder{Name: "m", Roles: []identity.Role{identity.Gateway}}, []string{"127.0.0.1"}, -time.Minute); err != nil {
		t.Fatal(err)
	}
	id, err := network{TLS: dir}.identity(identity.Gateway, "127.0.0.1", slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	end := id.Certificate().NotAfter
	secured, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var greeting sync.WaitGroup
	greeting.Go(func() {
		if conn, err := id.Listen(secured, identity.Server).Accept(); err == nil {
			conn.Read(make([]byte, 1)) // runs the handshake, which fails for lack of a client certificate
			conn.Close()
		}
	})
	at := secured.Addr().String()
	if ends := scrape.CertificateEnds(t.Context(), []string{"127.0.0.1:1", at}); len(ends) != 1 || !ends[at].Equal(end) {
		t.Errorf("certificates end at %v, want %v", ends, end)
	}
	secured.Close()
	greeting.Wait()
	if _, _, err := (credentials{TLS: dir}).client(nil, io.Discard); err == nil || !strings.Contains(err.Error(), "is valid from") {
		t.Errorf("a user with that certificate: %v", err)
	}
}
