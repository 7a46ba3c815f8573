package integration

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/internal/launch"
)

// With the TLS setup from docs/install/machines.md, the load balancer sends users' tokens only to
// metadata servers, not to other holders of a cluster certificate.
func TestBalancerVerifiesServers(t *testing.T) {
	need(t, "haproxy")
	t.Parallel()
	dir := issueCertificates(t)
	for holder, trusted := range map[string]bool{"m1": true, "g9": false} {
		var told atomic.Bool
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Authorization") != "" {
				told.Store(true)
			}
			fmt.Fprintln(w, "ok")
		}))
		startWithCertificate(t, server, filepath.Join(dir, holder))

		balancer := secureBalancer(t, dir, server.Listener.Addr().String())
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+balancer+"/SnapshotCloneService", nil)
		if err != nil {
			t.Fatal(err)
		}
		request.Header.Set("Authorization", "Bearer secret")
		// A server that fails verification during a request causes the connection to be aborted. So
		// does a health check that is late on a busy machine, which is why the trusted server gets
		// more attempts.
		var answered bool
		err = wait(testContext(t, time.Minute), "a reply", func() (bool, error) {
			reply, err := http.DefaultClient.Do(request)
			if err == nil {
				answered = reply.StatusCode == http.StatusOK
				reply.Body.Close()
			}
			return answered || !trusted, nil
		})
		if told.Load() != trusted || answered != trusted {
			t.Errorf("server with the certificate of %s received the token: %t; replied: %t, %v", holder, told.Load(), answered, err)
		}
	}
}

// issueCertificates returns a directory with a CA, and with certificates for the server m1 and the gateway g9.
func issueCertificates(t *testing.T) (dir string) {
	t.Helper()
	dir = t.TempDir()
	for _, command := range []string{
		"cert ca --out ca",
		"cert node m1 --ca ca --role server --host 127.0.0.1 --out m1",
		"cert node g9 --ca ca --role gateway --host 127.0.0.1 --out g9",
	} {
		if _, err := run(t.Context(), dir, binary, strings.Fields(command)...); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// startWithCertificate starts a server with the certificate in a directory, until the test ends.
func startWithCertificate(t *testing.T, server *httptest.Server, dir string) {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "server-cert.pem"), filepath.Join(dir, "server-key.pem"))
	if err != nil {
		t.Fatal(err)
	}

	server.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(server.Close)
}

// secureBalancer runs HAProxy in front of one server and verifies that server's certificate.
func secureBalancer(t *testing.T, dir, server string) (address string) {
	t.Helper()
	text, err := os.ReadFile("../deploy/haproxy.cfg")
	if err != nil {
		t.Fatal(err)
	}
	const check = "\n    default-server "
	refusal, err := filepath.Abs("../deploy/haproxy-400.http")
	if err != nil {
		t.Fatal(err)
	}
	config := filepath.Join(t.TempDir(), "haproxy.cfg")
	if err := os.Symlink(refusal, filepath.Join(filepath.Dir(config), filepath.Base(refusal))); err != nil {
		t.Fatal(err)
	}
	text = []byte(strings.ReplaceAll(string(text), check, check+"ssl verify required ca-file "+filepath.Join(dir, "ca", "ca-cert.pem")+" "))
	if err := os.WriteFile(config, text, 0o600); err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	inherited, err := listener.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	defer inherited.Close()
	path, err := LookPath("haproxy")
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(path, "-db", "-q", "-f", config)
	cmd.ExtraFiles = []*os.File{inherited}
	cmd.Env = append(os.Environ(), "LOCALSNAP_BIND=fd@3")
	for i := range 3 {
		cmd.Env = append(cmd.Env, fmt.Sprintf("LOCALSNAP_SERVER_%d=%s", i+1, server), fmt.Sprintf("LOCALSNAP_NAME_%d=m1", i+1))
	}
	launch.Command(t, cmd, "")
	return listener.Addr().String()
}
