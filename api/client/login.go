package client

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// InvitationPrefix begins the text of an [Invitation].
const InvitationPrefix = "localsnap-login1."

// An Invitation has all that a client needs to use a cluster. It is a secret. Most programs only pass its text to [Open].
type Invitation struct {
	Servers []string // each is HOST:PORT, or the https URL of a load balancer
	CA      string   `json:",omitempty"` // PEM; empty for a cluster without TLS
	Token   string
}

var errInvalidInvitation = errors.New("the invitation is invalid or incomplete: copy all of the line that localsnap token create --invite prints")

// ParseInvitation reads the line that "localsnap token create --invite" prints. It ignores white space and a byte
// order mark, which mail programs and editors add.
func ParseInvitation(text string) (Invitation, error) {
	text = strings.Join(strings.Fields(strings.TrimPrefix(text, "\ufeff")), "")
	encoded, found := strings.CutPrefix(text, InvitationPrefix)
	data, err := base64.RawURLEncoding.DecodeString(encoded)
	if !found || err != nil {
		return Invitation{}, errInvalidInvitation
	}

	var i Invitation
	err = json.Unmarshal(data, &i)
	if err != nil || i.Token == "" || len(i.Servers) == 0 {
		return Invitation{}, errInvalidInvitation
	}
	return i, nil
}

// Text returns the line that [ParseInvitation] reads.
func (i Invitation) Text() string {
	data, _ := json.Marshal(i) // it has only strings
	return InvitationPrefix + base64.RawURLEncoding.EncodeToString(data)
}

// MayBePublic reports whether the invitation names a balancer by its https URL, and also has the cluster's CA.
// The author of an invitation cannot know which authority has signed that balancer's certificate.
func (i Invitation) MayBePublic() bool {
	return i.CA != "" && len(i.Servers) > 0 && isHTTPS(i.Servers[0])
}

// The files in the directory of a saved login.
const (
	LoginCAFile      = "ca-cert.pem"
	LoginTokenFile   = "token"
	LoginServersFile = "servers"
)

// A Login is an invitation that "localsnap login" has saved. Most programs only call [OpenLogin].
type Login struct {
	Servers   []string // as in Invitation
	CAFile    string   // empty for a cluster without TLS, and for a balancer with a public certificate
	TokenFile string
}

// LoginPath returns the symbolic link to the directory of the user's saved login.
func LoginPath() (string, error) {
	dir, err := os.UserConfigDir()
	return filepath.Join(dir, "localsnap", "login"), err
}

// ReadLogin reads the login at path. Its error wraps [fs.ErrNotExist] if there is none.
//
// It resolves the link once, so a concurrent login cannot combine one cluster's token with the servers of another.
func ReadLogin(path string) (Login, error) {
	dir, err := filepath.EvalSymlinks(path)
	if err != nil {
		return Login{}, err
	}
	servers, err := os.ReadFile(filepath.Join(dir, LoginServersFile))
	if err != nil {
		return Login{}, err
	}

	login := Login{
		Servers:   strings.Fields(string(servers)),
		CAFile:    filepath.Join(dir, LoginCAFile),
		TokenFile: filepath.Join(dir, LoginTokenFile),
	}
	if _, err := os.Stat(login.CAFile); errors.Is(err, fs.ErrNotExist) {
		login.CAFile = ""
	}
	return login, nil
}

// invitation reads the login's files.
func (l Login) invitation() (Invitation, error) {
	token, err := os.ReadFile(l.TokenFile)
	if err != nil {
		return Invitation{}, err
	}

	i := Invitation{Servers: l.Servers, Token: strings.TrimSpace(string(token))}
	if l.CAFile == "" {
		return i, nil
	}

	ca, err := os.ReadFile(l.CAFile)
	i.CA = string(ca)
	return i, err
}
