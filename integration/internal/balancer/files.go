package balancer

import (
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A writer writes the files of a Setup to a directory.
type writer struct {
	Setup
	t       testing.TB
	dir     string
	reloads bool // run the balancer as its systemd unit does, and not as a single process
}

func (w writer) configure() {
	w.t.Helper()
	switch w.Kind {
	case HAProxy:
		w.haproxy()
	case Nginx:
		w.nginx()
	case Caddy:
		w.caddy()
	}
}

// command returns the command that runs the balancer with the files that configure has written.
func (w writer) command() *exec.Cmd {
	cmd := exec.Command(w.Kind.path(w.t))
	cmd.Env = os.Environ()

	switch w.Kind {
	case HAProxy:
		cmd.Args = append(cmd.Args, "-db", "-f", w.path("cluster.cfg"), "-f", w.path("haproxy.cfg"))
		if w.reloads {
			cmd.Args = append(cmd.Args, "-W", "-C", w.dir, "-p", w.path(pidFile))
		}
	case Nginx:
		cmd.Args = append(cmd.Args, "-p", w.dir, "-e", "stderr", "-c", w.path("nginx.conf"))
	case Caddy:
		cmd.Args = append(cmd.Args, "run", "--config", w.path("Caddyfile"))
		cmd.Env = append(cmd.Env, "XDG_DATA_HOME="+w.dir, "XDG_CONFIG_HOME="+w.dir)
	}
	return cmd
}

// certificateGuard matches the lines of haproxy.cfg that refuse a CA without a certificate.
var certificateGuard = regexp.MustCompile(`\.elif defined\(LOCALSNAP_CA\)\n *\.alert .*\n`)

func (w writer) haproxy() {
	text := w.read("haproxy.cfg")
	if w.Certificate == "" { // the test's clients speak plain HTTP, even to servers with TLS
		text = certificateGuard.ReplaceAllString(text, "")
	}
	if w.Socket != "" {
		text = w.replace(text, `(?m)^frontend api$`, "$0\nbind unix@"+w.Socket)
	}
	if w.RevealKeys {
		text = w.replace(text, `http-request set-header Idempotency-Key.*`, `$0
			http-request set-var(txn.key) req.fhdr(Idempotency-Key)
			http-response set-header Idempotency-Key %[var(txn.key)]`)
	}

	w.write("haproxy.cfg", text)
	w.write("haproxy-400.http", w.read("haproxy-400.http"))
	w.write("cluster.cfg", w.haproxySettings())
}

// haproxySettings returns the file that sets the variables of haproxy.cfg.
func (w writer) haproxySettings() string {
	variables := map[string]string{
		"LOCALSNAP_BIND": w.Listen, "LOCALSNAP_CLUSTER": w.Cluster,
		"LOCALSNAP_CA": w.CA, "LOCALSNAP_CERTIFICATE": w.Certificate,
	}
	for i := range maxServers {
		variables[fmt.Sprint("LOCALSNAP_SERVER_", i+1)] = ""
	}
	for i, server := range w.Servers {
		variables[fmt.Sprint("LOCALSNAP_SERVER_", i+1)] = server
	}
	maps.Copy(variables, w.Variables)

	text := "global\n"
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		if value := variables[name]; value != "" {
			text += fmt.Sprintf("setenv %s %q\n", name, value)
		} else {
			text += fmt.Sprintf("unsetenv %s\n", name) // a reload would keep the earlier value
		}
	}
	if w.reloads { // HAProxy 2.4 needs this line to keep its listeners open
		text += fmt.Sprintf("stats socket %s expose-fd listeners\n", w.path("admin.sock"))
	}
	return text
}

// maxServers is the number of servers that haproxy.cfg takes.
const maxServers = 7

// nginxMain stands for Debian's /etc/nginx/nginx.conf, and uses no path outside the test's directory.
const nginxMain = `daemon off; pid ` + pidFile + `;
events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    include localsnap.conf;
}`

func (w writer) nginx() {
	text := w.adapt(w.listServersByLine(w.read("nginx.conf")))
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
	if w.RevealKeys {
		text = w.replace(text, `proxy_set_header Idempotency-Key (\S+);`, "$0 add_header Idempotency-Key $1 always;")
	}
	w.write("localsnap.conf", w.replace(text, `listen 443`, "listen "+w.Listen))

	processes := "master_process off;"
	if w.reloads {
		processes = fmt.Sprintf("working_directory %s;", w.dir)
	}
	if os.Geteuid() == 0 {
		processes += " user root;" // the default user cannot enter the directory
	}
	w.write("nginx.conf", processes+nginxMain)
}

// listServersByLine repeats each line of the example's first server for each server, and deletes those of the others.
func (w writer) listServersByLine(text string) string {
	text = w.replace(text, `.*10\.0\.0\.[23]:5555.*\n`, "")
	return regexp.MustCompile(`.*10\.0\.0\.1:5555.*\n`).ReplaceAllStringFunc(text, func(line string) (lines string) {
		for i, server := range w.Servers {
			lines += strings.NewReplacer("10.0.0.1:5555", server, " m1;", fmt.Sprintf(" m%d;", i+1)).Replace(line)
		}
		return lines
	})
}

// caddyOptions keeps Caddy from opening other ports, and from contacting a certificate authority.
const caddyOptions = `
	admin %s
	auto_https off
	ocsp_stapling off
	default_bind %s
`

func (w writer) caddy() {
	host, port, err := net.SplitHostPort(w.Listen)
	if err != nil {
		w.t.Fatal(err)
	}
	admin := "off"
	if w.reloads {
		admin = "unix/" + w.path("admin.sock")
	}

	text := w.replace(w.read(w.caddyfile()), `10\.0\.0\.1:5555.*`, strings.Join(w.Servers, " "))
	text = w.replace(w.adapt(text), `disks\.example\.com`, ":"+port)
	if w.CA == "" {
		text = regexp.MustCompile(`tls_timeout.*`).ReplaceAllString(text, "") // it would turn on TLS
	}
	if w.RevealKeys {
		text = w.replace(text, `header_up Host`, "header_down Idempotency-Key {http.request.header.Idempotency-Key}\n$0")
	}

	const globalBlock = "\n{\n"
	if !strings.Contains(text, globalBlock) {
		text = globalBlock + "}\n" + text
	}
	w.write("Caddyfile", strings.Replace(text, globalBlock, globalBlock+fmt.Sprintf(caddyOptions, admin, host), 1))
}

// caddyfile returns the name of the file for the installed Caddy.
func (w writer) caddyfile() string {
	if !Caddy.RepeatsBodies(w.t) {
		return "Caddyfile-2.6"
	}
	return "Caddyfile"
}

// adapt enters the cluster's ID and the certificate files. It deletes the lines of the files that the test lacks.
func (w writer) adapt(text string) string {
	if w.Cluster != "" {
		text = w.replace(text, `""(;? # enter the cluster's ID)`, w.Cluster+"$1")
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

func (w writer) write(name, text string) {
	if err := os.WriteFile(w.path(name), []byte(text), 0o600); err != nil {
		w.t.Fatal(err)
	}
}

func (w writer) path(name string) string { return filepath.Join(w.dir, name) }
