package page

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

const (
	tokenCookie = "localsnap-token"
	formCookie  = "localsnap-form"

	// patience bounds how long a page waits for the cluster.
	patience = 8 * time.Second
	// remembered is how long a browser that is closed stays logged in.
	remembered = 30 * 24 * time.Hour
)

// visitor is who looks at the page.
type visitor struct {
	Name  string // empty where nobody has to say who they are
	Admin bool   // may see and do everything
	api   *client.Client
}

// user is in whose name the API is asked.
func (v *visitor) user() string {
	if v.Admin {
		return fsm.Root
	}
	return v.Name
}

// recognize returns who has sent a request.
func (p *page) recognize(r *http.Request, token string) (*visitor, error) {
	v := &visitor{api: client.New("localhost")}
	v.api.Token = token
	v.api.HTTP.Transport = within{p.api, r}
	who, err := v.api.GetCaller(r.Context(), client.CallerRequest{})
	if err != nil {
		return nil, err
	}
	v.Name, v.Admin = who.User, who.Admin || who.User == ""
	return v, nil
}

// seen has a page shown to visitors who may see it, and has others log in.
func (p *page) seen(serve func(http.ResponseWriter, *http.Request, *visitor)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), patience)
		defer cancel()
		r = r.WithContext(ctx)
		v, err := p.recognize(r, cookie(r, tokenCookie))
		switch {
		case client.Refused(err, client.InvalidUser) && r.Method == http.MethodGet:
			http.Redirect(w, r, link("/login", "to", r.URL.RequestURI()), http.StatusSeeOther)
		case err != nil:
			p.fail(w, r, nil, err)
		case r.Method == http.MethodPost && !fromHere(r):
			http.Error(w, "this form is too old, or not from here: go back, load the page again, and repeat it", http.StatusForbidden)
		default:
			serve(w, r, v)
		}
	}
}

// showLogin asks for a token.
func (p *page) showLogin(w http.ResponseWriter, r *http.Request) {
	p.show(w, r, http.StatusOK, "login", view{Title: "Log in", Body: login{To: r.FormValue("to")}})
}

type login struct{ To, Refusal string }

// login keeps a token that holds in the visitor's browser.
func (p *page) login(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), patience)
	defer cancel()
	r = r.WithContext(ctx)
	if !fromHere(r) {
		p.show(w, r, http.StatusForbidden, "login", view{Title: "Log in", Body: login{r.FormValue("to"), "Your browser has to keep cookies for that. Try again."}})
		return
	}
	token := strings.TrimSpace(r.FormValue("token"))
	if _, err := p.recognize(r, token); err != nil {
		p.show(w, r, http.StatusForbidden, "login", view{Title: "Log in", Body: login{r.FormValue("to"), reason(err)}})
		return
	}
	keep(w, r, tokenCookie, token, remembered)
	to := r.FormValue("to")
	if !ours(to) {
		to = "/"
	}
	http.Redirect(w, r, to, http.StatusSeeOther)
}

// ours reports whether an address can only lead to the page. Browsers pass over tabs and take \ for /, so
// that "/\t/elsewhere" would lead elsewhere.
func ours(address string) bool {
	u, err := url.Parse(address) // which refuses characters of control
	return err == nil && u.Scheme == "" && u.Host == "" && strings.HasPrefix(address, "/") && !strings.HasPrefix(address, "//") && !strings.Contains(address, `\`)
}

func (p *page) logout(w http.ResponseWriter, r *http.Request) {
	if fromHere(r) {
		keep(w, r, tokenCookie, "", -1)
	}
	http.Redirect(w, r, "/login", http.StatusSeeOther)
}

// keep has a browser keep a cookie, for a negative time none.
func keep(w http.ResponseWriter, r *http.Request, name, value string, age time.Duration) {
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

// formSecret returns what a visitor's forms bring to show that they are from here. It follows
// from a cookie that the visitor gets with the first page.
func formSecret(w http.ResponseWriter, r *http.Request) string {
	value := cookie(r, formCookie)
	if value == "" {
		value = rand.Text()
	}
	keep(w, r, formCookie, value, remembered) // also if it exists: an older server omitted Secure
	return derive(value)
}

func derive(value string) string {
	sum := sha256.Sum256([]byte("form " + value))
	return hex.EncodeToString(sum[:])
}

// fromHere reports whether a request is a form that this visitor was shown.
func fromHere(r *http.Request) bool {
	value := cookie(r, formCookie)
	return value != "" && subtle.ConstantTimeCompare([]byte(derive(value)), []byte(r.PostFormValue("form"))) == 1
}

// within has a handler of this process answer requests, over the connection by which another
// request came: its certificate says who asks, unless a token does.
type within struct {
	handler http.Handler
	came    *http.Request
}

func (t within) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Host, r.TLS, r.RemoteAddr, r.Body = t.came.Host, t.came.TLS, t.came.RemoteAddr, http.NoBody
	reply := &recorder{header: make(http.Header), status: http.StatusOK}
	t.handler.ServeHTTP(reply, r)
	return &http.Response{
		StatusCode: reply.status, Header: reply.header, Body: io.NopCloser(&reply.body), ContentLength: int64(reply.body.Len()),
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, Request: r,
	}, nil
}

// recorder keeps a response.
type recorder struct {
	header http.Header
	status int
	body   bytes.Buffer
}

func (r *recorder) Header() http.Header         { return r.header }
func (r *recorder) WriteHeader(status int)      { r.status = status }
func (r *recorder) Write(b []byte) (int, error) { return r.body.Write(b) }
