package operator

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
)

const (
	day = 24 * time.Hour
	// The CA outlives any cluster, because nothing renews it.
	authorityValidity = 50 * 365 * day
	validity          = 365 * day
	renewWithin       = validity * 2 / 3

	authoritySecret   = "localsnap-ca"
	serverSecret      = "localsnap-server"
	chunkserverSecret = "localsnap-chunkserver"

	authorityFile = "ca-cert.pem"
)

// directory is the content of a certificate directory, by file name.
type directory map[string][]byte

type secret struct {
	Metadata metadata  `json:"metadata"`
	Data     directory `json:"data"`
}

// certificate describes a certificate that the operator keeps in a Secret.
type certificate struct {
	secret string
	holder identity.Holder
	hosts  []string
}

func (o *Operator) certificates() []certificate {
	service := func(name string) string { return name + "." + o.Namespace + ".svc" }
	pods := service("*." + storageService)
	servers := []string{pods, service("localsnap"), "localhost"} // localhost is for kubectl port-forward
	for slot := 1; slot <= maxServers; slot++ {
		servers = append(servers, service(fmt.Sprint("localsnap-server-", slot)))
	}
	holder := func(name string, roles ...identity.Role) identity.Holder {
		return identity.Holder{Name: name, Roles: roles}
	}
	return []certificate{
		{serverSecret, holder("storage", identity.Server, identity.Chunkserver), servers},
		{chunkserverSecret, holder("storage", identity.Chunkserver), []string{pods}},
		{"localsnap-gateway", holder("kubernetes", identity.Gateway), nil},
		{"localsnap-user", holder("kubernetes", identity.User), nil},
		{"localsnap-runner", holder("runner", identity.Admin), nil},
	}
}

// renewCertificates creates the CA unless it exists, and issues the certificates that are missing, old
// or from another CA. The kubelet updates the pods' files, and the roles reload them.
func (o *Operator) renewCertificates(ctx context.Context, now time.Time) error {
	ca, err := o.keepSecret(ctx, authoritySecret, func(d directory) bool { return d != nil }, func(out string) error {
		return identity.NewAuthority(out, authorityValidity)
	})
	if err != nil {
		return err
	}
	authority, admin := filepath.Join(o.Dir, "ca"), filepath.Join(o.Dir, "admin")
	if err := ca.write(authority); err != nil {
		return err
	}
	current := func(d directory) bool {
		return bytes.Equal(d[authorityFile], ca[authorityFile]) && d.expiry().Sub(now) > renewWithin
	}
	for _, c := range o.certificates() {
		if _, err := o.keepSecret(ctx, c.secret, current, func(out string) error {
			return identity.Issue(authority, out, c.holder, c.hosts, validity)
		}); err != nil {
			return err
		}
	}
	if own, _ := readDirectory(admin); !current(own) { // an unreadable certificate is replaced
		if err := identity.Issue(authority, admin, identity.Holder{Name: "root", Roles: []identity.Role{identity.Admin}}, nil, validity); err != nil {
			return err
		}
	}
	if o.cluster == nil {
		return o.connect(admin)
	}
	return nil
}

// keepSecret returns the content of a Secret. If that is not usable, it first stores the files that
// create writes to a directory. It fails if another process changes the Secret meanwhile.
func (o *Operator) keepSecret(ctx context.Context, name string, usable func(directory) bool, create func(out string) error) (directory, error) {
	s, err := kube.Get[secret](ctx, o.Kube, o.core("secrets/"+name))
	if err != nil && !kube.NotFound(err) {
		return nil, err
	}
	if usable(s.Data) {
		return s.Data, nil
	}
	out, err := os.MkdirTemp(o.Dir, "new")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(out)
	if err := create(out); err != nil {
		return nil, fmt.Errorf("issue the certificate of Secret %s: %w", name, err)
	}
	if s.Data, err = readDirectory(out); err != nil {
		return nil, err
	}
	o.Log.Info("storing a new certificate", "secret", name)
	s.Metadata.Name = name
	return s.Data, o.Kube.Save(ctx, o.core("secrets"), name, s.Metadata.ResourceVersion != "", &s)
}

func readDirectory(path string) (directory, error) {
	entries, err := os.ReadDir(path)
	if err != nil {
		return nil, err
	}
	d := make(directory)
	for _, e := range entries {
		if d[e.Name()], err = os.ReadFile(filepath.Join(path, e.Name())); err != nil {
			return nil, err
		}
	}
	return d, nil
}

func (d directory) write(path string) error {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return err
	}
	for name, text := range d {
		if err := os.WriteFile(filepath.Join(path, name), text, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// expiry returns when the certificate of the machine or user expires, or the zero time if there is none.
func (d directory) expiry() time.Time {
	for _, name := range []string{"server-cert.pem", "client-cert.pem"} {
		if block, _ := pem.Decode(d[name]); block != nil {
			if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
				return cert.NotAfter
			}
		}
	}
	return time.Time{}
}
