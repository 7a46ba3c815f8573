package wire

import (
	"context"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
)

// issuer returns a function that creates identities of one new CA.
func issuer(t *testing.T) func(Role) *identity.Identity {
	const day = 24 * time.Hour
	ca := filepath.Join(t.TempDir(), "ca")
	if err := identity.NewAuthority(ca, 2*day); err != nil {
		t.Fatal(err)
	}
	return func(role Role) *identity.Identity {
		dir := t.TempDir()
		if err := identity.Issue(ca, dir, identity.Holder{Name: "m", Roles: []Role{role}}, []string{"127.0.0.1"}, day); err != nil {
			t.Fatal(err)
		}
		id, err := identity.Open(dir, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
}

// Each end has the certificate of what it is taken for, or says
// that it is.
func TestRolesAreProven(t *testing.T) {
	t.Parallel()
	as := issuer(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := Server{Accept: func(*Conn, Hello) (Handler, error) { return silent(), nil }, Log: slog.New(slog.DiscardHandler)}
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() {
		ended <- server.Serve(ctx, as(RoleChunkserver).Listen(l, RoleChunkserver, RoleGateway, RoleServer))
	}()
	defer func() {
		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}()
	for _, c := range []struct{ certificate, says, seeks Role }{
		{RoleGateway, RoleGateway, RoleChunkserver},
		{RoleGateway, RoleChunkserver, RoleChunkserver}, // poses as a chunkserver
		{RoleGateway, RoleGateway, RoleServer},          // and is lured by one to take it for a server
		{RoleServer, RoleGateway, RoleChunkserver},      // serves the data routes
		{RoleServer, RoleChunkserver, RoleChunkserver},
		{RoleChunkserver, RoleGateway, RoleChunkserver},
	} {
		dial := Dialer(as(c.certificate).Dialer(RoleServer, RoleChunkserver))
		conn, err := Dial(t.Context(), dial.To(c.seeks), l.Addr().String(), Hello{Role: c.says, Session: "s"}, silent())
		if err == nil {
			conn.Close()
		}
		proven := c.certificate == c.says || c.certificate == RoleServer && c.says == RoleGateway
		if ok := proven && c.seeks == RoleChunkserver; ok != (err == nil) {
			t.Errorf("%+v: %v", c, err)
		}
		if c.seeks == RoleServer && (err == nil || !strings.Contains(err.Error(), "lacks the role server")) {
			t.Errorf("a chunkserver for a server: %v", err)
		}
	}
}
