// Package login saves a user's invitation for later commands. Package client defines the invitation's text, and reads the files.
//
// A saved login is a directory with the files ca-cert.pem, token and servers, so it also serves as the
// directory of --tls. A symbolic link names the current one. Save replaces that link last, so an
// interrupted Save never combines one cluster's token with the servers of another.
package login

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/internal/durable"
)

// CAFile has the same name in every directory of certificates, including a saved login.
const CAFile = client.LoginCAFile

// linkName is the last element of [client.LoginPath]. The names of the logins' directories begin with it.
const linkName = "login"

// Saved is a login on disk, as the values of the commands' flags.
type Saved struct {
	Servers   []address.Server
	HTTPS     bool   // the servers are https URLs
	TLS       string // empty for a cluster without TLS, and for a balancer with a public certificate
	TokenFile string
}

// PathOf returns the link to the saved login that a token's file belongs to, or has belonged to before a newer login.
func PathOf(file string) (path string, found bool) {
	dir := filepath.Dir(file)
	if filepath.Base(file) != client.LoginTokenFile || !strings.HasPrefix(filepath.Base(dir), linkName+"-") {
		return "", false
	}
	return filepath.Join(filepath.Dir(dir), linkName), true
}

// Load reads the login at path. It returns fs.ErrNotExist if there is none.
func Load(path string) (Saved, error) {
	stored, err := client.ReadLogin(path)
	if err != nil {
		return Saved{}, err
	}

	var endpoints []Endpoint
	for _, text := range stored.Servers {
		var server Endpoint
		if err := server.UnmarshalText([]byte(text)); err != nil {
			return Saved{}, fmt.Errorf("the servers of the login: %w", err)
		}
		endpoints = append(endpoints, server)
	}

	s := Saved{TokenFile: stored.TokenFile}
	s.Servers, s.HTTPS = Addresses(endpoints)
	if stored.CAFile != "" {
		s.TLS = filepath.Dir(stored.CAFile)
	}
	return s, nil
}

// Save replaces the login at path with an invitation, if try succeeds with the new login.
func Save(i client.Invitation, path string, try func(Saved) error) error {
	parent, prefix := filepath.Dir(path), filepath.Base(path)+"-"
	if err := durable.MkdirAll(parent, 0o700); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(parent, prefix)
	if err != nil {
		return err
	}
	previous, _ := os.Readlink(path) // there may be none
	if err := install(i, dir, path, try); err != nil {
		return errors.Join(err, os.RemoveAll(dir))
	}
	if strings.HasPrefix(previous, prefix) && filepath.Base(previous) == previous { // a user may have linked a directory elsewhere
		return os.RemoveAll(filepath.Join(parent, previous))
	}
	return nil
}

// install writes the files to dir, tries them, and points path to them.
func install(i client.Invitation, dir, path string, try func(Saved) error) error {
	files := map[string]string{client.LoginCAFile: i.CA, client.LoginTokenFile: i.Token, client.LoginServersFile: strings.Join(i.Servers, "\n")}
	for name, text := range files {
		if text == "" {
			continue
		}
		if err := durable.WriteFile(filepath.Join(dir, name), []byte(text+"\n")); err != nil {
			return err
		}
	}
	saved, err := Load(dir)
	if err != nil {
		return err
	}
	if err := try(saved); err != nil {
		return err
	}
	link := filepath.Join(dir, "link")
	if err := os.Symlink(filepath.Base(dir), link); err != nil {
		return err
	}
	return os.Rename(link, path)
}
