// Package page shows a cluster to people with a browser, and lets them do the everyday things:
// make volumes, take snapshots, clone, flatten, roll back, delete.
//
// The page is a client of the API like any other. Every metadata server serves it, and asks the
// API in its own process, in the name of the visitor: so people see and may do on the page just
// what they may do elsewhere. It keeps nothing: any server can answer the next request.
//
// # Who looks
//
// People log in with a token of the API, which stays in a cookie that only the page's own paths
// read; the API knows tokens only from the header Authorization. A browser's client certificate
// counts, too. Where nobody has to say who they are, nobody logs in.
//
// # Web pages from elsewhere
//
// They can't do anything by a visitor's browser: what changes something is a POST with a secret
// that the visitor's own forms have, which no page from elsewhere can read. Nothing of the page
// may be shown in a frame, and its scripts and styles are its own.
package page

import (
	"bytes"
	"embed"
	"errors"
	"fmt"
	"html/template"
	"io/fs"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/fsm"
)

// page answers requests of browsers.
type page struct {
	api      http.Handler
	observer overview.Observer
}

// New returns what serves the page. It asks the handler api as clients do.
func New(api http.Handler) http.Handler {
	p := &page{api: api}
	mux := http.NewServeMux()
	mux.Handle("GET /assets/", assets())
	mux.HandleFunc("GET /login", p.showLogin)
	mux.HandleFunc("POST /login", p.login)
	mux.HandleFunc("POST /logout", p.logout)
	mux.HandleFunc("GET /{$}", p.seen(p.start))
	mux.HandleFunc("GET /cluster", p.seen(p.cluster))
	mux.HandleFunc("GET /volumes", p.seen(p.volumes))
	mux.HandleFunc("GET /volume", p.seen(p.volume))
	mux.HandleFunc("GET /do/{action}", p.seen(p.ask))
	mux.HandleFunc("POST /do/{action}", p.seen(p.act))
	return guarded(mux)
}

// maxForm bounds what a form can bring.
const maxForm = 64 << 10

// guarded has browsers keep web pages from elsewhere away from what h answers.
func guarded(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		header := w.Header()
		header.Set("Content-Security-Policy", "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'")
		header.Set("X-Content-Type-Options", "nosniff")
		header.Set("Referrer-Policy", "same-origin")
		header.Set("Cache-Control", "no-store")
		if site := r.Header.Get("Sec-Fetch-Site"); r.Method != http.MethodGet && r.Method != http.MethodHead && site != "" && site != "same-origin" {
			http.Error(w, "this form is not from here", http.StatusForbidden)
			return
		}
		r.Body = http.MaxBytesReader(w, r.Body, maxForm)
		h.ServeHTTP(w, r)
	})
}

//go:embed assets templates
var files embed.FS

func assets() http.Handler {
	served := http.FileServerFS(files)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "max-age=300") // so an upgraded server's are soon seen
		served.ServeHTTP(w, r)
	})
}

// shown is a name as people can see it: a character that they can't see is shown to be there.
func shown(name string) string {
	return strings.Map(func(r rune) rune {
		if fsm.Visible(r) {
			return r
		}
		return '\uFFFD'
	}, name)
}

// plainWord is what a shell takes as it is.
var plainWord = regexp.MustCompile(`^[A-Za-z0-9@%+=:,./_-]+$`)

// quoted is a name as a shell takes it, or "" for one that people can't copy.
func quoted(name string) string {
	switch {
	case plainWord.MatchString(name):
		return name
	case shown(name) != name:
		return ""
	}
	return "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
}

// link returns a path with parameters, given as pairs of name and value. Empty values are
// left out.
func link(path string, pairs ...string) string {
	values := url.Values{}
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			values.Set(pairs[i], pairs[i+1])
		}
	}
	if len(values) == 0 {
		return path
	}
	return path + "?" + values.Encode()
}

var templates = parse()

func parse() map[string]*template.Template {
	functions := template.FuncMap{
		"about":  func(n uint64) string { return bytesize.About(n) },
		"size":   bytesize.Text,
		"rate":   func(n float64) string { return fmt.Sprintf("%.0f", n) },
		"speed":  func(n float64) string { return bytesize.About(uint64(n)) + "/s" },
		"when":   func(micros uint64) time.Time { return time.UnixMicro(int64(micros)).UTC() },
		"shown":  shown,
		"link":   link,
		"sum":    func(a, b uint64) uint64 { return a + b },
		"quoted": quoted,
		"silent": doctor.Silent,
		"last":   func(path string) string { return path[strings.LastIndexByte(path, '/')+1:] },
	}
	layout := template.Must(template.New("layout.html").Funcs(functions).ParseFS(files, "templates/layout.html"))
	names, err := fs.Glob(files, "templates/*.html")
	if err != nil {
		panic(err) // the pattern is ours
	}
	parsed := make(map[string]*template.Template)
	for _, name := range names {
		if name != "templates/layout.html" {
			parsed[strings.TrimSuffix(strings.TrimPrefix(name, "templates/"), ".html")] = template.Must(template.Must(layout.Clone()).ParseFS(files, name))
		}
	}
	return parsed
}

// view is what each template gets.
type view struct {
	Title   string
	At      string // the path whose link in the page's head is marked
	Visitor *visitor
	Form    string // the secret of the visitor's forms
	Done    string // what was just done, if anything
	Body    any
}

// show writes a page.
func (p *page) show(w http.ResponseWriter, r *http.Request, status int, name string, v view) {
	v.Form = formSecret(w, r)
	v.Done = actions[r.FormValue("done")].done
	var text bytes.Buffer
	if err := templates[name].ExecuteTemplate(&text, "layout.html", v); err != nil {
		panic(err) // it is given what it was written for
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	w.Write(text.Bytes()) // a browser that has gone misses nothing
}

// fail writes a page that says why there is no other.
func (p *page) fail(w http.ResponseWriter, r *http.Request, v *visitor, err error) {
	status := http.StatusServiceUnavailable
	switch {
	case client.Refused(err, client.NotExist):
		status = http.StatusNotFound
	case errors.As(err, new(*client.Error)):
		status = http.StatusForbidden
	}
	p.show(w, r, status, "failure", view{Title: "That did not work", Visitor: v, Body: reason(err)})
}

// reason is an error as people read it.
func reason(err error) string {
	var refused *client.Error
	if !errors.As(err, &refused) {
		return err.Error()
	}
	if refused.Detail == "" {
		return refused.Message
	}
	return refused.Detail
}
