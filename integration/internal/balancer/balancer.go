// Package balancer adapts the load balancers' files in deploy/ to the addresses and certificates of a test.
package balancer

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/localsnap/localsnap/internal/program"
	"github.com/localsnap/localsnap/internal/testneed"
)

// Kind is the program of a load balancer.
type Kind string

// The balancers for which the project ships a file.
const (
	HAProxy Kind = "haproxy"
	Nginx   Kind = "nginx"
	Caddy   Kind = "caddy"
)

// Each runs test as a subtest for each kind. With -short, it runs only that of HAProxy.
func Each(t *testing.T, test func(*testing.T, Kind)) {
	kinds := []Kind{HAProxy, Nginx, Caddy}
	if testing.Short() {
		kinds = kinds[:1]
	}

	for _, kind := range kinds {
		t.Run(string(kind), func(t *testing.T) {
			testneed.Programs(t, string(kind))
			test(t, kind)
		})
	}
}

// Setup describes one balancer.
type Setup struct {
	Kind    Kind
	Deploy  string   // the directory of the shipped files
	Listen  string   // HOST:PORT
	Socket  string   // a Unix socket on which HAProxy and nginx listen too; optional
	Servers []string // HOST:PORT of the servers m1, m2 and m3; HAProxy accepts further ones

	CA          string // the file that verifies the servers; empty if they use no TLS
	Certificate string // the file with the balancer's certificate and key; empty if its clients use no TLS

	RevealKeys bool // HAProxy copies each request's Idempotency-Key into the reply
}

// Command writes the configuration, and returns the command that runs the balancer as a single process.
func (s Setup) Command(t testing.TB) *exec.Cmd {
	t.Helper()
	testneed.Programs(t, string(s.Kind))
	path, err := program.Find(string(s.Kind))
	if err != nil {
		t.Fatal(err)
	}

	w := writer{Setup: s, t: t, dir: t.TempDir()}
	cmd := exec.Command(path)
	cmd.Env = os.Environ()
	switch s.Kind {
	case HAProxy:
		w.haproxy(cmd)
	case Nginx:
		w.nginx(cmd)
	case Caddy:
		w.caddy(cmd)
	}
	return cmd
}

// A writer writes the files of a Setup to a directory.
type writer struct {
	Setup
	t   testing.TB
	dir string
}

func (w writer) haproxy(cmd *exec.Cmd) {
	text := w.read("haproxy.cfg")
	if w.CA != "" {
		text = w.replace(text, `default-server`, "$0 ssl verify required ca-file "+w.CA)
	}
	if w.Certificate != "" {
		text = w.replace(text, `bind ".*`, "$0 ssl crt "+w.Certificate)
	}
	if w.Socket != "" {
		text = w.replace(text, `bind ".*`, "$0\nbind unix@"+w.Socket)
	}
	if w.RevealKeys {
		text = w.replace(text, `http-request set-header Idempotency-Key.*`, `$0
			http-request set-var(txn.key) req.fhdr(Idempotency-Key)
			http-response set-header Idempotency-Key %[var(txn.key)]`)
	}

	w.write("haproxy-400.http", w.read("haproxy-400.http"))
	cmd.Args = append(cmd.Args, "-db", "-f", w.write("haproxy.cfg", text))
	cmd.Env = append(cmd.Env, "LOCALSNAP_BIND="+w.Listen)
	for i, server := range w.Servers {
		cmd.Env = append(cmd.Env, fmt.Sprintf("LOCALSNAP_SERVER_%d=%s", i+1, server))
	}
}

// nginxMain stands for Debian's /etc/nginx/nginx.conf, and uses no path outside the test's directory.
const nginxMain = `daemon off; master_process off; pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    include localsnap.conf;
}`

func (w writer) nginx(cmd *exec.Cmd) {
	text := w.adapt(w.read("nginx.conf"))
	if w.CA == "" {
		text = w.replace(text, `proxy_ssl_.*`, "")
		text = w.replace(text, `proxy_pass https`, "proxy_pass http")
	}
	if w.Certificate == "" {
		text = w.replace(text, ` ssl;`, ";")
	}
	if w.Socket != "" {
		text = w.replace(text, `listen 443`, "listen unix:"+w.Socket+"; $0")
	}
	text = w.replace(text, `listen 443`, "listen "+w.Listen)

	w.write("localsnap.conf", text)
	cmd.Args = append(cmd.Args, "-p", w.dir, "-e", "stderr", "-c", w.write("nginx.conf", nginxMain))
}

// caddyOptions keeps Caddy from opening other ports, and from contacting a certificate authority.
const caddyOptions = `{
	admin off
	auto_https off
	ocsp_stapling off
	default_bind %s
}
`

func (w writer) caddy(cmd *exec.Cmd) {
	host, port, err := net.SplitHostPort(w.Listen)
	if err != nil {
		w.t.Fatal(err)
	}
	text := fmt.Sprintf(caddyOptions, host) + w.adapt(w.read("Caddyfile"))
	text = w.replace(text, `disks\.example\.com`, ":"+port)

	cmd.Args = append(cmd.Args, "run", "--config", w.write("Caddyfile", text))
	cmd.Env = append(cmd.Env, "XDG_DATA_HOME="+w.dir, "XDG_CONFIG_HOME="+w.dir)
}

// adapt replaces the example's servers and certificate files. It deletes the lines of the files that the test lacks.
func (w writer) adapt(text string) string {
	for i := range 3 {
		text = w.replace(text, fmt.Sprintf(`10\.0\.0\.%d:5555`, i+1), w.Servers[i])
	}
	for example, file := range map[string]string{`/etc/\w+/ca-cert\.pem`: w.CA, `/etc/\w+/api\.pem`: w.Certificate} {
		if file == "" {
			example = ".*" + example + ".*"
		}
		text = w.replace(text, example, file)
	}
	return text
}

// replace fails the test if the pattern has no match, so that a balancer never runs with the example's addresses.
func (w writer) replace(text, pattern, replacement string) string {
	expression := regexp.MustCompile(pattern)
	if !expression.MatchString(text) {
		w.t.Fatalf("the file for %s has no match for %s", w.Kind, pattern)
	}
	return expression.ReplaceAllString(text, replacement)
}

func (w writer) read(name string) string {
	text, err := os.ReadFile(filepath.Join(w.Deploy, name))
	if err != nil {
		w.t.Fatal(err)
	}
	return string(text)
}

func (w writer) write(name, text string) (path string) {
	path = filepath.Join(w.dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		w.t.Fatal(err)
	}
	return path
}
