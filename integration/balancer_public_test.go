package integration

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// The command line sends its token to the holder of a public certificate only with an https URL, the right host name
// and no cluster CA. With --tls, it uses the same dialer as the roles, which never trust such a certificate.
func TestPublicCertificate(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, dir := testContext(t, time.Minute), t.TempDir()
	writeOwnCertificate(t, dir, "localhost")
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "fullchain.pem"), filepath.Join(dir, "privkey.pem"))
	if err != nil {
		t.Fatal(err)
	}
	var reached atomic.Bool
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		reached.Store(true)
		fmt.Fprint(w, `{"Code":"0","Message":"Exec success.","User":"ann"}`)
	}))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()

	shell := func(script string) (string, error) {
		return run(ctx, dir, "env", "PATH="+filepath.Dir(binary)+":"+os.Getenv("PATH"), "SSL_CERT_FILE=fullchain.pem",
			"BY_ADDRESS="+server.URL, "BY_NAME="+strings.Replace(server.URL, "127.0.0.1", "localhost", 1), "sh", "-ec", script)
	}
	if _, err := shell("umask 077; echo secret >token; localsnap cert ca --out ca"); err != nil {
		t.Fatal(err)
	}

	const list = "localsnap token list --token-file token --servers "
	if _, err := shell(list + "$BY_NAME"); err != nil || !reached.Swap(false) {
		t.Fatalf("the command has not reached the balancer: %v", err)
	}
	for script, want := range map[string]string{
		list + "$BY_ADDRESS":                                     "cannot validate certificate for 127.0.0.1",
		list + "$BY_NAME --tls ca":                               "unknown authority",
		"SSL_CERT_FILE=ca/ca-cert.pem " + list + "$BY_NAME":      "set SSL_CERT_FILE",
		"localsnap token list --servers https://localhost":       "https://localhost:443 needs a token",
		"localsnap gateway --data g --servers https://localhost": "missing port",
	} {
		out, err := shell(script)
		if err == nil || !strings.Contains(out, want) {
			t.Errorf("%s: want %q in the error, got: %s", script, want, out)
		}
		if reached.Swap(false) {
			t.Errorf("%s has sent a request", script)
		}
	}
}

// An invitation names the balancer of a cluster that was installed as the manual says. The login is one command,
// whether the balancer's certificate is a public one or the cluster's.
func TestLoginThroughABalancer(t *testing.T) {
	tier.Long(t)
	if *withMachines {
		t.Skip("starts three pretended machines")
	}
	t.Parallel()
	ctx, site := testContext(t, 3*time.Minute), newPretended(t)
	m, dir := &manual{t, site}, site.machine(yours)
	m.install(ctx)
	writeOwnCertificate(t, dir, "localhost")
	m.on(ctx, yours, `cat fullchain.pem privkey.pem >public.pem
localsnap cert node api --ca ca --role balancer --host localhost --out api
cat api/server-cert.pem api/server-key.pem >cluster.pem`)

	balancer.Each(t, func(t *testing.T, kind balancer.Kind) {
		m := &manual{t, site}
		for _, certificate := range []string{"public.pem", "cluster.pem"} {
			port, err := launch.FreePorts()
			if err != nil {
				t.Fatal(err)
			}
			setup := balancer.Setup{
				Kind: kind, Listen: loopback(port),
				CA: filepath.Join(dir, "ca", "ca-cert.pem"), Certificate: filepath.Join(dir, certificate),
			}
			for i := range apiServers {
				setup.Servers = append(setup.Servers, fmt.Sprintf("%s%d:5555", site.network, i+1))
			}
			launchBalancer(t, setup, filepath.Join(t.TempDir(), "log"))

			m.on(ctx, yours, fmt.Sprintf(`url=https://localhost:%d
ssh root@10.0.0.1 localsnap token create ann --login --balancer $url | grep "^$url/login#"
ssh root@10.0.0.1 localsnap token create ann --admin --invite --balancer $url >invitation
export XDG_CONFIG_HOME=$PWD/config SSL_CERT_FILE=$PWD/fullchain.pem
localsnap login <invitation | grep "logged in to $url as ann"
localsnap volume create /v%[1]d 1G
localsnap doctor
localsnap token create bob --invite >invitation
localsnap login <invitation | grep "as bob"
localsnap volume list`, port))
		}
	})
}
