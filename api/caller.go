package api

import (
	"context"
	"crypto/sha256"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"unicode"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/fsm"
)

// caller is who makes a request. The zero value is somebody who has not said so.
type caller struct {
	user  string
	admin bool
	// token is the secret with which the caller proves who it is, if it does
	// so. Only the leader is sure to know the tokens that hold.
	token string
}

const (
	// headerCaller names the caller of a request that another server passed on,
	// after "user " or "admin ". Nobody else is believed.
	headerCaller = "Localsnap-Caller"
	// headerEscaped is the same with the name percent-encoded, for a name that would
	// not arrive as it is: HTTP takes blanks off the end of a header, and "root " is
	// not root. A server that doesn't know it refuses the caller.
	headerEscaped = "Localsnap-Caller-Escaped"
)

// callerOf returns who makes a request, as far as this server can tell. A token
// counts before the certificate of the connection, which may be a balancer's. A
// certificate that counts for nothing is refused, with the reason.
func (s *service) callerOf(r *http.Request) (caller, error) {
	if s.local {
		return caller{user: fsm.Root, admin: true}, nil
	}
	if token := tokenOf(r); token != "" {
		return caller{token: token}, nil
	}
	if r.TLS == nil {
		return caller{}, nil
	}
	peer, err := s.peerOf(r)
	if err != nil {
		return caller{}, refuse(client.InvalidUser, "%v", err)
	}
	if peer.Is(identity.Server) {
		return vouched(r.Header), nil
	}
	return caller{user: peer.Name, admin: peer.Is(identity.Admin)}, nil
}

const bearer = "Bearer "

// tokenOf returns the token that a request brings, or "": as a bearer's, or as the
// password of clients that know nothing else.
func tokenOf(r *http.Request) string {
	if _, password, ok := r.BasicAuth(); ok {
		return password
	}
	text := r.Header.Get("Authorization")
	if len(text) < len(bearer) || !strings.EqualFold(text[:len(bearer)], bearer) {
		return ""
	}
	return strings.TrimSpace(text[len(bearer):])
}

// connection is what a server finds out once about each connection.
type connection struct {
	once sync.Once
	peer identity.Holder
	err  error // why its certificate counts for nothing
}

// connectionKey is that of the *connection in a request's context.
type connectionKey struct{}

func withConnection(ctx context.Context, _ net.Conn) context.Context {
	return context.WithValue(ctx, connectionKey{}, new(connection))
}

// peerOf returns who has made the connection of a request, by its certificate.
func (s *service) peerOf(r *http.Request) (identity.Holder, error) {
	c, ok := r.Context().Value(connectionKey{}).(*connection)
	if !ok {
		c = new(connection)
	}
	c.once.Do(func() { c.peer, c.err = s.identity.Caller(*r.TLS, identity.Server, identity.User, identity.Admin) })
	return c.peer, c.err
}

// vouch tells the leader who the caller of a request is.
func (c caller) vouch(header http.Header) {
	kind := identity.User
	if c.admin {
		kind = identity.Admin
	}
	switch {
	case c.token != "":
		header.Set("Authorization", bearer+c.token)
	case c.user == "" && !c.admin:
	case strings.TrimSpace(c.user) != c.user, strings.ContainsFunc(c.user, unicode.IsControl):
		header.Set(headerEscaped, string(kind)+" "+url.PathEscape(c.user))
	default:
		header.Set(headerCaller, string(kind)+" "+c.user)
	}
}

// vouched is the inverse of vouch, for a caller without a token.
func vouched(header http.Header) caller {
	kind, user, _ := strings.Cut(header.Get(headerCaller), " ")
	if escaped := header.Get(headerEscaped); escaped != "" {
		var err error
		kind, user, _ = strings.Cut(escaped, " ")
		if user, err = url.PathUnescape(user); err != nil {
			return caller{}
		}
	}
	return caller{user: user, admin: kind == string(identity.Admin)}
}

// Speak returns the transport of a client with which a server asks the others on its own
// behalf, as an administrator. The others believe its certificate.
func Speak(server string, id *identity.Identity) http.RoundTripper {
	return speaker{newPeers(id).Transport, caller{user: server, admin: true}}
}

type speaker struct {
	http.RoundTripper
	caller caller
}

func (s speaker) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	s.caller.vouch(r.Header)
	return s.RoundTripper.RoundTrip(r)
}

// callerKey is that of the caller in the context of a request that is carried out.
type callerKey struct{}

// sight returns the user in whose name a request looks at what belongs to many. Administrators
// see everything.
func sight(ctx context.Context, user string) string {
	if who, _ := ctx.Value(callerKey{}).(caller); who.admin {
		return fsm.Root
	}
	return user
}

// getCaller tells callers who they are. Callers that have only a token may not know.
func getCaller(*params) operation {
	return func(ctx context.Context, _ Metadata) (reply, error) {
		who, _ := ctx.Value(callerKey{}).(caller)
		return &client.CallerReply{User: who.user, Admin: who.admin}, nil
	}
}

// resolve fills in the user that the caller's token belongs to, according to this server's state.
// open reports that the cluster requires no authentication.
func (s *service) resolve(c caller) (_ caller, open bool, err error) {
	open = s.identity == nil
	err = s.metadata.ReadLocal(func(state *fsm.State) error {
		open = open && !state.TokensNeeded()
		if c.token != "" {
			// The lookup is not constant-time. Its timing can leak only the hash, from which
			// the secret cannot be derived.
			t := state.Token(sha256.Sum256([]byte(c.token)))
			c.user, c.admin = t.User, t.Admin
		}
		return nil
	})
	return c, open && err == nil, err
}

// authorize rejects a request that the caller may not make, and returns the context in which to
// execute it. It runs on the leader.
func (s *service) authorize(ctx context.Context, c caller, r request) (context.Context, error) {
	c, open, err := s.resolve(c)
	known := context.WithValue(ctx, callerKey{}, c)
	switch {
	case err != nil:
		return nil, err
	case c.admin, open:
		return known, nil
	case c.user == "" && c.token != "":
		return nil, refuse(client.InvalidUser, "the token is unknown here, or revoked")
	case c.user == "":
		return nil, refuse(client.InvalidUser, "say who you are: by a token (Authorization: Bearer ...), a client certificate, or the admin socket of the leader")
	case r.administrative:
		return nil, refuse(client.InvalidUser, "%s is for administrators, and %s is none", r.action, c.user)
	case r.user == "" && r.action == "GetCaller": // which is asked to learn that
		return known, nil
	case r.user == "":
		return nil, refuse(client.InvalidUser, "only administrators may ask without a User, which means all of them; you are %s", c.user)
	case r.user != c.user:
		return nil, refuse(client.InvalidUser, "you are %s, and not %.64q", c.user, r.user)
	}
	return known, nil
}

// checkOrigin refuses what a browser sends for a web page: a page from elsewhere could do
// whatever it likes with the volumes of a developer's machine.
func checkOrigin(r *http.Request) error {
	site := r.Header.Get("Sec-Fetch-Site")
	if r.Header.Get("Origin") != "" || site != "" && site != "none" {
		return refuse(client.InvalidUser, "web pages may not use this service")
	}
	// A page can also have its own name lead here. Then no browser says so.
	local, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	if !ok || !local.IP.IsLoopback() {
		return nil
	}
	host := r.Host
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	if net.ParseIP(strings.Trim(host, "[]")) == nil && strings.Contains(host, ".") {
		return refuse(client.InvalidUser, "the header Host says %.64q, which should not lead to this machine's own address, as web pages could have it do: "+
			"ask for localhost, or 127.0.0.1; a load balancer on this machine has to say that, as deploy/haproxy.cfg does", host)
	}
	return nil
}
