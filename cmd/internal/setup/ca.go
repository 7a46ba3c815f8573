package setup

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/paths"
)

const (
	// caRecord, in the configuration directory, names the directory of node init --new-ca.
	caRecord = "ca-path"

	// The lifetimes of the certificates of --new-ca are the defaults of localsnap cert.
	caValidity    = 3650 * 24 * time.Hour
	adminValidity = 365 * 24 * time.Hour
)

// checkNewCA returns an error unless a CA may be created in an absolute directory.
func (s Dirs) checkNewCA(dir string) error {
	m, err := s.DriveSetup()
	if err != nil {
		return err
	}
	for _, own := range []string{m.ConfigDir, m.DataDir} {
		if paths.Within(dir, own) {
			return fmt.Errorf("--new-ca %s is inside %s, which the node reads and backups copy: name a private directory, such as /root/cluster", dir, own)
		}
	}
	if recordedCA(s.ConfigDir) == dir { // an earlier run was interrupted
		return nil
	}
	for _, name := range []string{"ca", "admin"} {
		if _, err := os.Lstat(filepath.Join(dir, name)); !errors.Is(err, fs.ErrNotExist) {
			return cmp.Or(err, fmt.Errorf("%s already exists: name another directory, or pipe localsnap cert issuer to this command instead", filepath.Join(dir, name)))
		}
	}
	return nil
}

// createCA creates the CA, unless an earlier run has, and returns a new issuer.
func (s Dirs) createCA(dir string) (*identity.Issuer, error) {
	ca := filepath.Join(dir, "ca")
	if err := durable.WriteFile(filepath.Join(s.ConfigDir, caRecord), []byte(dir+"\n")); err != nil {
		return nil, err
	}
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if !hasCAKey(dir) {
		if err := identity.NewAuthority(ca, caValidity); err != nil {
			return nil, err
		}
	}
	admin := identity.Holder{Name: fsm.Root, Roles: []identity.Role{identity.Admin}}
	if err := identity.Issue(ca, filepath.Join(dir, "admin"), admin, nil, adminValidity); err != nil {
		return nil, err
	}
	return identity.NewIssuer(ca, caValidity)
}

// recordedCA returns the directory in which node init has created a CA, or "".
func recordedCA(configDir string) string {
	text, _ := os.ReadFile(filepath.Join(configDir, caRecord)) // most machines have none
	return strings.TrimSuffix(string(text), "\n")
}

func hasCAKey(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "ca", "ca-key.pem"))
	return err == nil
}

// KeptCA returns the directory in which Init has created a CA, while its key is still there. Otherwise it returns "".
func (s Dirs) KeptCA() string {
	if dir := recordedCA(s.ConfigDir); dir != "" && hasCAKey(dir) {
		return dir
	}
	return ""
}
