package page

import (
	"net/http"
	"net/url"
	"path"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// A shell words the commands with which a visitor uses volumes. Most visitors run them with a token, on any machine that
// reaches the address of the web UI. Administrators without a data token run them as root on a node.
type shell struct {
	WithToken bool
	Address   string // of the web UI, as far as the server knows it; the script inserts the browser's
	Direct    bool   // no load balancer ends TLS, so the cluster's CA has signed the address's certificate

	visitor     *visitor
	authorities string // PEM; empty if the commands cannot need the cluster's CA
}

// shell returns the shell of the sender of r.
func (p *page) shell(r *http.Request, v *visitor) shell {
	s := shell{WithToken: !v.Admin || v.Data, Address: "http://" + r.Host, visitor: v}
	if !overHTTPS(r) {
		return s
	}

	s.Address = "https://" + r.Host
	s.Direct = r.Header.Get("X-Forwarded-Proto") == ""
	if !s.Direct && r.Host == "localhost" { // the balancer has replaced the header Host
		s.Address = "https://ADDRESS"
	}
	if p.authorities != nil {
		pem, _ := p.authorities() // the page then omits that step
		s.authorities = strings.TrimSpace(string(pem))
	}
	return s
}

// command returns a command line, or "" if it has an invisible character. The page could not show such a line faithfully.
func command(words ...string) string {
	for i, word := range words {
		if shown(word) != word {
			return ""
		}
		words[i] = quote.Argument(word)
	}
	return strings.Join(words, " ")
}

// TokenFile returns the file for the visitor's token, quoted. Each user has another, because a disk reads its file again.
func (s shell) TokenFile() string {
	return "~/" + quote.Argument("localsnap-"+url.PathEscape(s.visitor.Name)+".token")
}

// Servers returns the quoted Address.
func (s shell) Servers() string { return quote.Argument(s.Address) }

// Trust returns the command that makes localsnap, and no other program, trust the cluster's CA. It is "" without a CA.
func (s shell) Trust() string {
	if s.authorities == "" {
		return ""
	}
	return "export LOCALSNAP_TLS=~/localsnap-ca && mkdir -p \"$LOCALSNAP_TLS\" && echo >\"$LOCALSNAP_TLS/ca-cert.pem\" '" + s.authorities + "'"
}

// CreateToken returns the administrator's command for a token that can open data, or "" if the visitor has one.
func (s shell) CreateToken() string {
	if s.visitor.Data {
		return ""
	}
	return command("localsnap", "token", "create", "--data", "--", s.visitor.Name)
}

// onBehalfOf returns the flag with which an administrator's token acts as the owner of a volume, if it needs one.
func (s shell) onBehalfOf(owner string) []string {
	if s.WithToken && s.visitor.Admin && owner != s.visitor.Name {
		return []string{"--user=" + owner}
	}
	return nil
}

func mountPoint(file string) string { return "/mnt/" + path.Base(file) }

// Run returns the command for a job on an image of a volume, or on its newest one if image is empty.
func (s shell) Run(owner, file, image string, flags ...string) string {
	source := file
	if image != "" {
		source += "@" + image
	}

	words := []string{"localsnap", "run", source, "--mount", mountPoint(file)}
	if !s.WithToken {
		words = append([]string{"sudo"}, words...)
	}
	words = append(append(words, flags...), s.onBehalfOf(owner)...)
	return command(append(words, "--", "COMMAND")...)
}

// Attach returns the command that mounts a volume.
func (s shell) Attach(f client.FileInfo) string {
	words := []string{"sudo"}
	if s.WithToken {
		words = append(words, "--preserve-env=LOCALSNAP_SERVERS,LOCALSNAP_TOKEN_FILE,LOCALSNAP_TLS")
	}

	content := "--fs=ext4"
	if f.Readonly {
		content = "--read-only"
	}
	words = append(words, "localsnap", "attach", f.File, content, "--mount", mountPoint(f.File))
	return command(append(words, s.onBehalfOf(f.User)...)...)
}

// NBDInfo returns a command that opens a volume at the socket of an installed gateway, which works with and without TLS.
func (s shell) NBDInfo(file string) string {
	names := strings.Split(file, "/")
	for i, name := range names {
		names[i] = url.PathEscape(name)
	}
	return command("sudo", "nbdinfo", "nbd+unix:///"+strings.Join(names, "/")+"?socket=/run/localsnap-gateway/nbd.sock")
}
