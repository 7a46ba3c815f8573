package supervisor

import (
	"bytes"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
)

// issueKeyPair returns a balancer's certificate and key, in PEM.
func issueKeyPair(t *testing.T) []byte {
	t.Helper()
	ca, issued := filepath.Join(t.TempDir(), "ca"), filepath.Join(t.TempDir(), "api")
	holder := identity.Holder{Name: "api", Roles: []identity.Role{identity.Balancer}}
	if err := errors.Join(identity.NewAuthority(ca, 48*time.Hour), identity.Issue(ca, issued, holder, []string{"127.0.0.1"}, time.Hour)); err != nil {
		t.Fatal(err)
	}

	certificate, certificateErr := os.ReadFile(filepath.Join(issued, "server-cert.pem"))
	key, keyErr := os.ReadFile(filepath.Join(issued, "server-key.pem"))
	if err := errors.Join(certificateErr, keyErr); err != nil {
		t.Fatal(err)
	}
	return slices.Concat(certificate, key)
}

// A reused result must never hide a change, such as a withdrawn token, or a request's fault.
func TestRenderFollowsEachChange(t *testing.T) {
	var h haproxy
	request := balancer.Request{Certificate: issueKeyPair(t)}
	previous, err := h.render(request)
	if err != nil {
		t.Fatal(err)
	}
	expectChange := func(file string) {
		t.Helper()
		files, err := h.render(request)
		if err != nil || bytes.Equal(files[file], previous[file]) {
			t.Fatalf("%s has not changed: %v", file, err)
		}
		previous = files
	}

	request.Tokens = map[netip.Prefix]string{netip.MustParsePrefix("127.0.0.2/32"): "secret"}
	expectChange(tokensFile)
	request.Tokens = nil
	expectChange(tokensFile)
	request.Servers = []balancer.Server{{Name: "m1", Address: netip.MustParseAddrPort("127.0.0.1:5555")}}
	expectChange(settingsFile)
	request.Certificate = issueKeyPair(t)
	expectChange(certificateFile)

	request.Certificate = []byte("no key pair")
	for attempt := range 2 {
		if _, err := h.render(request); err == nil {
			t.Errorf("attempt %d has accepted a damaged certificate", attempt+1)
		}
	}
}
