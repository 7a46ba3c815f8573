// Package page implements the web UI. It shows an overview of the cluster, its nodes and drives, events, volumes,
// schedules, backups and their jobs, quotas, pools, users, tokens and settings, and offers a form for each common operation on them.
//
// The UI is an ordinary API client. Every metadata server serves it and calls the API in-process
// as the visitor, so the API's access rules apply unchanged. It keeps no sessions, so any server
// can handle the next request.
//
// # Authentication
//
// Visitors log in with an API token, which is stored in a cookie. Only the UI reads that cookie;
// the API accepts tokens only in the Authorization header. A browser's client certificate also
// works. If the cluster requires no authentication, there is no login. A login link has its secret in
// the fragment, which browsers send neither in requests nor as a referrer. The script posts it, and
// the UI exchanges it for a token.
//
// # Cross-site requests
//
// Every change is a POST with a CSRF token that other sites cannot read. The content security
// policy forbids framing and allows only the UI's own scripts and styles.
package page

import (
	"context"
	"embed"
	"net/http"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/overview"
)

// UI is the web UI of one server. The zero value is ready to use.
type UI struct {
	// Invite creates a join token through a visitor's client, and returns its text. It is nil without TLS.
	Invite invite
	// ClusterName, if set, names the cluster on the pages that cannot query the leader, such as the login.
	ClusterName func() string
	// Authorities returns the certificates of the cluster's CA, in PEM. It is nil without TLS.
	Authorities func() ([]byte, error)
}

type invite = func(context.Context, *client.Client, client.CreateJoinTokenRequest) (string, error)

// page is the state shared by the UI's handlers.
type page struct {
	api         http.Handler
	observer    overview.Observer
	invite      invite
	name        func() string          // see UI.ClusterName
	authorities func() ([]byte, error) // see UI.Authorities
}

// New returns the handler of a web UI without Invite. It sends its API requests to api.
func New(api http.Handler) http.Handler { return new(UI).Handler(api) }

// Handler returns the UI's handler. It sends its API requests to api.
func (u *UI) Handler(api http.Handler) http.Handler {
	p := &page{api: api, invite: u.Invite, name: u.ClusterName, authorities: u.Authorities}
	mux := http.NewServeMux()
	mux.Handle("GET /assets/", http.FileServerFS(files))
	mux.HandleFunc("GET /login", p.showLogin)
	mux.HandleFunc("POST /login", p.login)
	mux.HandleFunc("POST /logout", p.logout)
	mux.HandleFunc("GET /{$}", p.authenticated(p.start))
	mux.HandleFunc("GET /nodes", p.authenticated(p.overview))
	mux.HandleFunc("GET /node", p.authenticated(p.node))
	mux.HandleFunc("GET /drive", p.authenticated(p.drive))
	mux.HandleFunc("GET /roles", p.authenticated(p.roles))
	mux.HandleFunc("GET /metadata-backup", p.authenticated(p.metadataBackup))
	mux.HandleFunc("GET /history", p.authenticated(p.history))
	mux.HandleFunc("GET /events", p.authenticated(p.events))
	mux.HandleFunc("GET /users", p.authenticated(p.users))
	mux.HandleFunc("GET /tokens", p.authenticated(p.tokens))
	mux.HandleFunc("GET /volumes", p.authenticated(p.volumes))
	mux.HandleFunc("GET /volume", p.authenticated(p.volume))
	mux.HandleFunc("GET /shares", p.authenticated(p.shares))
	mux.HandleFunc("GET /schedules", p.authenticated(p.schedules))
	mux.HandleFunc("GET /backups", p.authenticated(p.backups))
	mux.HandleFunc("GET /job", p.authenticated(p.job))
	mux.HandleFunc("GET /run", p.authenticated(p.run))
	mux.HandleFunc("GET /quotas", p.authenticated(p.quotas))
	mux.HandleFunc("GET /pools", p.authenticated(p.pools))
	mux.HandleFunc("GET /settings", p.authenticated(p.settings))
	mux.HandleFunc("GET /bulk/{action}", p.authenticated(p.confirmBulk))
	mux.HandleFunc("POST /bulk/{action}", p.authenticated(p.actBulk))
	mux.HandleFunc("GET /do/{action}", p.authenticated(p.showForm))
	mux.HandleFunc("POST /do/{action}", p.authenticated(p.act))
	return guarded(mux)
}

// maxForm is the maximum size of a form, in bytes. It suffices for a bulk action on the longest paths.
const maxForm = 1 << 20

// guarded sets security headers, rejects cross-site forms and limits the body before calling h.
func guarded(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		header := w.Header()
		header.Set("Content-Security-Policy", "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'")
		header.Set("X-Content-Type-Options", "nosniff")
		header.Set("Referrer-Policy", "same-origin")
		header.Set("Cache-Control", "no-store")
		site := r.Header.Get("Sec-Fetch-Site")
		crossSite := site != "" && site != "same-origin"
		reads := r.Method == http.MethodGet || r.Method == http.MethodHead
		if crossSite && !reads {
			http.Error(w, "cross-site form submissions are not allowed", http.StatusForbidden)
			return
		}
		r.Body = http.MaxBytesReader(w, r.Body, maxForm)
		h.ServeHTTP(w, r)
	})
}

//go:embed assets templates
var files embed.FS
