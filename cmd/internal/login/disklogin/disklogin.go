// Package disklogin stores the credentials of a disk that reaches its cluster with a token.
//
// A mounted disk outlives the files that it was attached with: a new login deletes the old one, and a CI job deletes
// its workspace. So each disk has copies in the directory of its record, which only root can read. While an original
// is readable, it takes precedence, and replaces its copy. Once the token's file is gone, the disk follows the saved
// login that the file belonged to.
package disklogin

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/cmd/internal/login/transport"
)

// confirmTimeout limits the question whether a new login suits the disk. The disk's next connection waits for it.
const confirmTimeout = 2 * time.Second

// Given holds the credentials of an attach that are in no file.
type Given struct {
	Token string
	Proxy transport.Proxy // the zero value keeps the disk's proxy
}

// Store writes the copies of a disk that is being attached. It implements the interface of disk.Remote.Credentials.
func (g Given) Store(r disk.Remote) error {
	if g.Proxy.URL != "" {
		text, _ := json.Marshal(g.Proxy) // it has only strings
		if err := writeCopy(filepath.Join(r.Dir, proxyFile), text); err != nil {
			return err
		}
	}

	if err := removeOldCertificates(r); err != nil {
		return err
	}
	for _, c := range readCertificates(r) {
		if err := writeCopy(c.path, c.content); err != nil {
			return err
		}
	}
	return writeCopy(r.TokenCopy(), []byte(g.Token))
}

// A Login provides the current credentials of a recorded disk. It is safe for concurrent use.
type Login struct {
	disk.Remote

	mu     sync.Mutex
	copied map[string][]byte // the original that this process has last copied, by the copy's path

	adopting sync.Mutex
	rejected string // the token of the last login that the disk must not adopt; guarded by adopting
}

// Open returns the login of a disk. It makes the copies that are missing, as those of a disk from version 0.9.0.
func Open(r disk.Remote) *Login {
	l := &Login{Remote: r, copied: make(map[string][]byte)}
	l.refreshCertificates()
	return l
}

// CertificateDir returns the directory with the cluster's CA, or "" if the disk has none.
func (l *Login) CertificateDir() string {
	if l.TLS != "" && exists(filepath.Join(l.Dir, login.CAFile)) {
		return l.Dir
	}
	return l.TLS
}

// Authorities returns the authorities that verify a balancer with a public certificate.
func (l *Login) Authorities() transport.Authorities {
	authorities := transport.Authorities{File: l.SSLCertFile, Dirs: l.SSLCertDir}
	if own := filepath.Join(l.Dir, authoritiesFile); l.SSLCertFile != "" && exists(own) {
		authorities.File = own
	}
	return authorities
}

// ProxyOf returns the proxy settings of a recorded disk.
func ProxyOf(r disk.Remote) (p transport.Proxy) {
	if text, err := os.ReadFile(filepath.Join(r.Dir, proxyFile)); err == nil {
		_ = json.Unmarshal(text, &p) // without settings, the disk connects directly
	}
	return p
}

// Token updates the copies, and returns the disk's token. It asks api about a new login. api may be nil, and the disk
// then adopts none.
func (l *Login) Token(api *client.Client) (string, error) {
	l.refreshCertificates()

	token, originalErr := readToken(l.TokenFile)
	if originalErr == nil {
		l.refresh(fileCopy{l.TokenCopy(), []byte(token)})
		return token, nil
	}

	current, err := readToken(l.TokenCopy())
	if adopted, ok := l.adopt(api, current); ok {
		return adopted, nil
	}
	if err != nil && l.TokenFile != "" {
		return "", originalErr
	}
	return current, err
}

var errNoToken = errors.New("the token's file is empty")

func readToken(path string) (string, error) {
	text, err := identity.ReadSecret(path)
	token := strings.TrimSpace(string(text))
	if err == nil && token == "" { // as while a shell replaces it
		err = errNoToken
	}
	return token, err
}

func (l *Login) refreshCertificates() {
	for _, c := range readCertificates(l.Remote) {
		l.refresh(c)
	}
}

// refresh writes a copy if its original has changed. An unchanged one is skipped, because a later attach may have
// stored other credentials, of which this process does not know yet.
func (l *Login) refresh(c fileCopy) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if last, found := l.copied[c.path]; found && bytes.Equal(last, c.content) {
		return
	}
	if writeCopy(c.path, c.content) == nil { // otherwise the next call tries again
		l.copied[c.path] = c.content
	}
}

// adopt returns the token of the saved login, if that differs from the current one, and suits the disk.
func (l *Login) adopt(api *client.Client, current string) (token string, ok bool) {
	path, fromLogin := login.PathOf(l.TokenFile)
	if api == nil || !fromLogin || !l.adopting.TryLock() {
		return "", false
	}
	defer l.adopting.Unlock()

	saved, err := login.Load(path)
	if err != nil || !l.hasServersOf(saved) || !l.hasCAOf(saved) { // the token must not go to another cluster
		return "", false
	}
	token, err = readToken(saved.TokenFile)
	if err != nil || token == current || token == l.rejected {
		return "", false
	}

	who, err := callerOf(api, token)
	if err != nil && !client.Refused(err, client.InvalidUser) { // the next call asks again
		return "", false
	}
	if err != nil || !l.admits(who) {
		l.rejected = token
		return "", false
	}

	_ = writeCopy(l.TokenCopy(), []byte(token)) // without the copy, the next call adopts the login again
	return token, true
}

func (l *Login) hasServersOf(saved login.Saved) bool {
	var offered []string
	for _, s := range saved.Servers {
		offered = append(offered, login.Endpoint{Server: s, HTTPS: saved.HTTPS}.String())
	}

	own := strings.Split(l.Servers, ",")
	slices.Sort(offered)
	slices.Sort(own)
	return slices.Equal(offered, own)
}

func (l *Login) hasCAOf(saved login.Saved) bool {
	if l.TLS == "" || saved.TLS == "" {
		return l.TLS == saved.TLS
	}

	own, ownErr := os.ReadFile(filepath.Join(l.CertificateDir(), login.CAFile))
	offered, err := os.ReadFile(filepath.Join(saved.TLS, login.CAFile))
	return ownErr == nil && err == nil && bytes.Equal(own, offered)
}

// admits reports whether a token may replace the disk's own.
func (l *Login) admits(who client.CallerReply) bool {
	sameUser := who.Cluster == l.Cluster && who.User == cmp.Or(l.TokenUser, l.User)
	actsAsOwner := who.User == l.User || who.Admin
	writesData := who.Data && !who.ReadOnly
	return sameUser && actsAsOwner && writesData
}

// callerOf asks the servers of api about another token.
func callerOf(api *client.Client, token string) (client.CallerReply, error) {
	ctx, cancel := context.WithTimeout(context.Background(), confirmTimeout)
	defer cancel()

	asking := client.New(api.URLs()...)
	asking.HTTP, asking.Token = api.HTTP, token
	return asking.GetCaller(ctx, client.CallerRequest{})
}
