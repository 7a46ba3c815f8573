package page

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/inprocess"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/fsm"
)

const (
	tokenCookie = "localsnap-token"
	formCookie  = "localsnap-form"

	// pageTimeout limits the API calls for one page.
	pageTimeout = 8 * time.Second
	// cookieAge is how long a login lasts, even if the browser is closed.
	cookieAge = fsm.SessionLifetime * time.Microsecond
)

// visitor is the authenticated user of the UI.
type visitor struct {
	Name     string // empty if the cluster requires no authentication
	Admin    bool   // has access to everything
	Hash     string // of the visitor's token
	ReadOnly bool   // may change nothing
	Data     bool   // the token may open the data of volumes

	expires uint64 // of that token; 0 for never
	api     *client.Client
	origin  string // scheme and host in the browser's address
	invite  invite

	cluster     string // its name
	recycleTime uint64 // seconds

	keepsDeletedClones bool // see client.CallerReply
}

// user returns the User parameter for the visitor's API requests.
func (v *visitor) user() string {
	if v.Admin {
		return fsm.Root
	}
	return v.Name
}

// client returns an API client that acts as the sender of r.
func (p *page) client(r *http.Request, token string) *client.Client {
	c := client.New("localhost")
	c.Token, c.FailIfSuspended = token, true
	c.HTTP.Transport = inprocess.Transport{Handler: p.api, From: r}
	return c
}

// recognize authenticates the sender of r by token or by client certificate.
func (p *page) recognize(r *http.Request, token string) (*visitor, error) {
	v := &visitor{Hash: fsm.TokenHash(sha256.Sum256([]byte(token))).String(), api: p.client(r, token), origin: r.Header.Get("Origin"), invite: p.invite}
	if v.origin == "" { // browsers send it with every form
		v.origin = "//" + r.Host
	}
	var who client.CallerReply
	err := overview.UnlessLeaderless(r.Context(), v.api, func(ctx context.Context) (err error) {
		who, err = v.api.GetCaller(ctx, client.CallerRequest{})
		return err
	})
	if err != nil {
		return nil, err
	}
	v.Name, v.Admin = who.User, who.Admin || who.User == ""
	v.ReadOnly, v.Data, v.expires = who.ReadOnly, who.Data, who.Expires
	v.cluster, v.recycleTime = who.ClusterName, *who.RecycleTime
	v.keepsDeletedClones = who.KeepsDeletedClones()
	return v, nil
}

// authenticated wraps serve with authentication and the CSRF check. It redirects to the login page if needed.
func (p *page) authenticated(serve func(http.ResponseWriter, *http.Request, *visitor)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), pageTimeout)
		defer cancel()
		r = r.WithContext(ctx)
		v, err := p.recognize(r, cookie(r, tokenCookie))
		needsLogin := client.Refused(err, client.InvalidUser) || client.IsSuspended(err)
		switch {
		case needsLogin && r.Method == http.MethodGet:
			http.Redirect(w, r, link("/login", "to", r.URL.RequestURI()), http.StatusSeeOther)
		case err != nil:
			p.fail(w, r, nil, err)
		case r.Method == http.MethodPost && !hasCSRFToken(r):
			http.Error(w, "this form has expired or came from another site: reload the page and try again", http.StatusForbidden)
		default:
			serve(w, r, v)
		}
	}
}

// showLogin renders the login form.
func (p *page) showLogin(w http.ResponseWriter, r *http.Request) {
	p.show(w, r, http.StatusOK, "login", view{Title: "Log in", Body: login{To: r.FormValue("to")}})
}

type login struct{ To, Refusal string }

// login verifies a token and stores it in a cookie.
func (p *page) login(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), pageTimeout)
	defer cancel()
	r = r.WithContext(ctx)
	if !hasCSRFToken(r) {
		p.show(w, r, http.StatusForbidden, "login", view{Title: "Log in", Body: login{r.FormValue("to"), "Logging in requires cookies. Enable them and try again."}})
		return
	}
	token, err := p.admit(r)
	if err != nil {
		p.show(w, r, http.StatusForbidden, "login", view{Title: "Log in", Body: login{r.FormValue("to"), reason(err)}})
		return
	}
	setCookie(w, r, tokenCookie, token, cookieAge)
	to := r.FormValue("to")
	if !ours(to) {
		to = "/"
	}
	http.Redirect(w, r, to, http.StatusSeeOther)
}

// admit returns the token that a login form contains, or a new one in exchange for a login link.
func (p *page) admit(r *http.Request) (string, error) {
	if link := r.PostFormValue("link"); link != "" {
		token, hash := client.NewToken()
		return token, p.client(r, link).RedeemLogin(r.Context(), client.RedeemLoginRequest{Hash: hash})
	}
	token := strings.TrimSpace(r.FormValue("token"))
	_, err := p.recognize(r, token)
	if missing, ok := errors.AsType[*doctor.NoLeader](err); ok && missing.Server != "" {
		return token, nil // this server takes the visitor for an administrator, and each later request checks the token again
	}
	return token, err
}

// ours reports whether a redirect to address stays on this site. Browsers ignore tabs and treat \
// as /, so "/\t/example.com" would leave it.
func ours(address string) bool {
	u, err := url.Parse(address) // rejects control characters
	if err != nil || strings.Contains(address, `\`) {
		return false
	}
	namesHost := u.Host != "" || strings.HasPrefix(address, "//")
	return strings.HasPrefix(address, "/") && !namesHost
}

// logout deletes the cookie, and revokes its token if a login link has created that.
func (p *page) logout(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), pageTimeout)
	defer cancel()
	if hasCSRFToken(r) {
		setCookie(w, r, tokenCookie, "", -1)
		err := p.client(r, cookie(r, tokenCookie)).Logout(ctx, client.CallerRequest{})
		if err != nil && !client.Refused(err, client.InvalidUser) { // an invalid token needs no revocation
			refusal := "This browser is logged out, but its token could not be revoked: " + reason(err)
			p.show(w, r, http.StatusServiceUnavailable, "login", view{Title: "Log in", Body: login{Refusal: refusal}})
			return
		}
	}
	http.Redirect(w, r, "/login", http.StatusSeeOther)
}

// setCookie sets a cookie. A negative age deletes it.
func setCookie(w http.ResponseWriter, r *http.Request, name, value string, age time.Duration) {
	http.SetCookie(w, &http.Cookie{
		Name: name, Value: value, Path: "/", MaxAge: int(age / time.Second), HttpOnly: true, SameSite: http.SameSiteLaxMode,
		Secure: overHTTPS(r),
	})
}

// overHTTPS reports whether the browser's own connection uses TLS. Behind a load balancer that can
// differ from the connection of r. Browsers send Origin with forms but not with page loads.
func overHTTPS(r *http.Request) bool {
	if origin := r.Header.Get("Origin"); strings.Contains(origin, "://") {
		return strings.HasPrefix(origin, "https://")
	}
	if scheme := r.Header.Get("X-Forwarded-Proto"); scheme != "" {
		return strings.HasPrefix(scheme, "https")
	}
	return r.TLS != nil
}

func cookie(r *http.Request, name string) string {
	if c, err := r.Cookie(name); err == nil {
		return c.Value
	}
	return ""
}

// formSecret returns the visitor's CSRF token. It is derived from a random cookie, which
// formSecret sets.
func formSecret(w http.ResponseWriter, r *http.Request) string {
	value := cookie(r, formCookie)
	if value == "" {
		value = rand.Text()
	}
	setCookie(w, r, formCookie, value, cookieAge) // also if it exists, which renews it
	return derive(value)
}

func derive(value string) string {
	sum := sha256.Sum256([]byte("form " + value))
	return hex.EncodeToString(sum[:])
}

// hasCSRFToken reports whether r carries the visitor's CSRF token.
func hasCSRFToken(r *http.Request) bool {
	value := cookie(r, formCookie)
	return value != "" && subtle.ConstantTimeCompare([]byte(derive(value)), []byte(r.PostFormValue("form"))) == 1
}
