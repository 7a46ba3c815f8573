// Package login passes a user's access to a cluster as one line of text, and saves it for later commands.
//
// A saved login is a directory with the files ca-cert.pem, token and servers, so it also serves as the
// directory of --tls. A symbolic link names the current one. Save replaces that link last, so an
// interrupted Save never combines one cluster's token with the servers of another.
package login

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/internal/durable"
)

// Prefix begins the text of an invitation.
const Prefix = "localsnap-login1."

// The files of a saved login. CAFile has the same name in every directory of certificates.
const (
	CAFile      = "ca-cert.pem"
	tokenFile   = "token"
	serversFile = "servers"
)

// linkName is the name of the link to the current login. The names of the logins' directories begin with it.
const linkName = "login"

// An Invitation has all that a client needs to use a cluster. It is a secret.
type Invitation struct {
	Servers []string // each is the text of an Endpoint
	CA      string   `json:",omitempty"` // PEM; empty for a cluster without TLS
	Token   string
}

// Text returns the line that Parse reads.
func (i Invitation) Text() string {
	data, _ := json.Marshal(i) // it has only strings
	return Prefix + base64.RawURLEncoding.EncodeToString(data)
}

// MayBePublic reports whether the invitation names a balancer by its https URL, and also has the cluster's CA.
// The author of an invitation cannot know which authority has signed that balancer's certificate.
func (i Invitation) MayBePublic() bool {
	return i.CA != "" && strings.HasPrefix(i.Servers[0], httpsScheme)
}

var errInvalid = errors.New("the invitation is invalid or incomplete: copy all of the line that localsnap token create --invite prints")

// Parse reads an invitation. It ignores white space and a byte order mark, which mail programs and editors add.
func Parse(text string) (i Invitation, err error) {
	text = strings.Join(strings.Fields(strings.TrimPrefix(text, "\ufeff")), "")
	encoded, found := strings.CutPrefix(text, Prefix)
	data, err := base64.RawURLEncoding.DecodeString(encoded)
	if !found || err != nil || json.Unmarshal(data, &i) != nil || i.Token == "" || len(i.Servers) == 0 {
		return Invitation{}, errInvalid
	}
	return i, nil
}

// Saved is a login on disk, as the values of the commands' flags.
type Saved struct {
	Servers   []address.Server
	HTTPS     bool   // the servers are https URLs
	TLS       string // empty for a cluster without TLS, and for a balancer with a public certificate
	TokenFile string
}

// Path returns the link to the user's saved login.
func Path() (string, error) {
	dir, err := os.UserConfigDir()
	return filepath.Join(dir, "localsnap", linkName), err
}

// PathOf returns the link to the saved login that a token's file belongs to, or has belonged to before a newer login.
func PathOf(file string) (path string, found bool) {
	dir := filepath.Dir(file)
	if filepath.Base(file) != tokenFile || !strings.HasPrefix(filepath.Base(dir), linkName+"-") {
		return "", false
	}
	return filepath.Join(filepath.Dir(dir), linkName), true
}

// Load reads the login at path. It returns fs.ErrNotExist if there is none.
func Load(path string) (Saved, error) {
	dir, err := filepath.EvalSymlinks(path)
	if err != nil {
		return Saved{}, err
	}
	servers, err := os.ReadFile(filepath.Join(dir, serversFile))
	if err != nil {
		return Saved{}, err
	}
	s := Saved{TLS: dir, TokenFile: filepath.Join(dir, tokenFile)}
	var endpoints []Endpoint
	for text := range strings.FieldsSeq(string(servers)) {
		var server Endpoint
		if err := server.UnmarshalText([]byte(text)); err != nil {
			return Saved{}, fmt.Errorf("the servers of the login: %w", err)
		}
		endpoints = append(endpoints, server)
	}
	s.Servers, s.HTTPS = Addresses(endpoints)
	if _, err := os.Stat(filepath.Join(dir, CAFile)); errors.Is(err, fs.ErrNotExist) {
		s.TLS = ""
	}
	return s, nil
}

// Save replaces the login at path, if try succeeds with the new one.
func (i Invitation) Save(path string, try func(Saved) error) error {
	parent, prefix := filepath.Dir(path), filepath.Base(path)+"-"
	if err := durable.MkdirAll(parent, 0o700); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(parent, prefix)
	if err != nil {
		return err
	}
	previous, _ := os.Readlink(path) // there may be none
	if err := i.install(dir, path, try); err != nil {
		return errors.Join(err, os.RemoveAll(dir))
	}
	if strings.HasPrefix(previous, prefix) && filepath.Base(previous) == previous { // a user may have linked a directory elsewhere
		return os.RemoveAll(filepath.Join(parent, previous))
	}
	return nil
}

// install writes the files to dir, tries them, and points path to them.
func (i Invitation) install(dir, path string, try func(Saved) error) error {
	for name, text := range map[string]string{CAFile: i.CA, tokenFile: i.Token, serversFile: strings.Join(i.Servers, "\n")} {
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
