package place

import (
	"crypto/x509"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/internal/hosts"
)

// A scratch container has no root certificates. The standard library loads them once per process, so
// the test runs itself again with an empty certificate directory.
func TestBuiltInRoots(t *testing.T) {
	t.Parallel()
	if os.Getenv("TEST_WITHOUT_ROOTS") == "" {
		empty := t.TempDir()
		child := exec.Command(os.Args[0], "-test.run=^TestBuiltInRoots$")
		child.Env = append(os.Environ(), "TEST_WITHOUT_ROOTS=1", "SSL_CERT_DIR="+empty, "SSL_CERT_FILE="+filepath.Join(empty, "none"))
		if out, err := child.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return
	}
	if system, err := x509.SystemCertPool(); err != nil || !system.Equal(x509.NewCertPool()) {
		t.Fatalf("the system pool is not empty (error: %v)", err)
	}
	transport, err := newTransport()
	if err != nil {
		t.Fatal(err)
	}
	if roots := transport.TLSClientConfig.RootCAs; roots == nil || roots.Equal(x509.NewCertPool()) {
		t.Error("the transport trusts no root certificate")
	}
}

func TestDialWithoutDNS(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	const name = "no..such" // malformed, so the resolver sends no query
	file := filepath.Join(t.TempDir(), "hosts")
	if err := os.WriteFile(file, []byte(`{"`+name+`": ["127.0.0.1"]}`), 0o600); err != nil {
		t.Fatal(err)
	}
	defer hosts.Remember(file, func([]byte) error { return nil }, slog.New(slog.DiscardHandler))()
	transport, err := newTransport()
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(l.Addr().String())
	conn, err := transport.DialContext(t.Context(), "tcp", net.JoinHostPort(name, port))
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
}
