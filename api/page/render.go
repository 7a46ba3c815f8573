package page

import (
	"bytes"
	"errors"
	"fmt"
	"html/template"
	"io/fs"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/hosts"
)

// shown replaces each invisible character in name with U+FFFD.
func shown(name string) string {
	return strings.Map(func(r rune) rune {
		if fsm.Visible(r) {
			return r
		}
		return '\uFFFD'
	}, name)
}

// link returns a URL with the given name and value pairs as its query. It omits empty values.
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

var templates = sync.OnceValue(parse)

func parse() map[string]*template.Template {
	functions := template.FuncMap{
		"about":        func(n uint64) string { return bytesize.About(n) },
		"size":         bytesize.Text,
		"rate":         func(n float64) string { return fmt.Sprintf("%.0f", n) },
		"speed":        speed,
		"count":        count,
		"latency":      latency.Text,
		"plural":       func(n int, noun string) string { return english.Plural(n, noun, "") },
		"period":       period,
		"every":        func(seconds uint64) string { return strings.TrimPrefix(period(seconds), "1 ") },
		"pool":         poolOf,
		"host":         hosts.Of,
		"version":      shortVersion,
		"failing":      failing,
		"share":        doctor.Percent,
		"device":       describeDevice,
		"badge":        driveBadge,
		"journalBadge": journalBadge,
		"temporary":    temporary,
		"keeps":        keeps,
		"gauge":        func(value, limit uint64) gauge { return gauge{value, limit} },
		"when":         func(micros uint64) time.Time { return time.UnixMicro(int64(micros)).UTC() },
		"took": func(began, ended uint64) time.Duration {
			return (time.Duration(ended-began) * time.Microsecond).Round(time.Second)
		},
		"withoutRepetition": withoutRepetition,
		"shown":             shown,
		"prose":             prose,
		"proseAt":           proseAt,
		"link":              link,
		"sorted":            sortedNames,
		"sum":               func(a, b uint64) uint64 { return a + b },
		"silent":            doctor.Silent,
		"procedure":         procedureOf,
		"percent":           func(used, free uint64) string { return fmt.Sprintf("%.0f", 100*float64(used)/float64(used+free)) },
		"minutes":           func(micros uint64) uint64 { return micros/60e6 + 1 },
		"rooted":            func(n client.Node) bool { return n.Reports && n.Manager != "kubernetes" }, // it has the drive commands
		"last":              func(path string) string { return path[strings.LastIndexByte(path, '/')+1:] },
	}
	layout := template.Must(template.New("layout.html").Funcs(functions).ParseFS(files, "templates/layout.html", "templates/parts/*.html"))
	names, err := fs.Glob(files, "templates/*.html")
	if err != nil {
		panic(err) // the pattern is constant
	}
	parsed := make(map[string]*template.Template)
	for _, name := range names {
		if name != "templates/layout.html" {
			parsed[strings.TrimSuffix(strings.TrimPrefix(name, "templates/"), ".html")] = template.Must(template.Must(layout.Clone()).ParseFS(files, name))
		}
	}
	return parsed
}

// view is the data passed to every template.
type view struct {
	Title   string
	Cluster string // its name, if it has one
	At      string // path of the highlighted navigation link
	Visitor *visitor
	Form    string // CSRF token
	Done    string // confirmation of the action just completed, if any
	Body    any
}

// CanChange reports whether the page may offer forms to its visitor.
func (v view) CanChange() bool { return !v.Visitor.ReadOnly }

// A risk is the reason why a volume is at risk. An administrator can follow it to the findings.
type risk struct {
	Risk  string
	Admin bool
}

// Risk returns the data of the template "risk".
func (v view) Risk(reason string) risk { return risk{reason, v.Visitor.Admin} }

// show renders the named template.
func (p *page) show(w http.ResponseWriter, r *http.Request, status int, name string, v view) {
	v.Form, v.Cluster = formSecret(w, r), p.clusterName(v.Visitor)
	completed, _ := actionNamed(r.FormValue("done"))
	v.Done = completed.done
	if v.Done != "" && r.FormValue("adopted") != "" {
		v.Done += " The clone is no longer disposable."
	}
	for _, size := range r.Form["rounded"] {
		if note := bytesize.Rounding(size); note != "" && v.Done != "" {
			v.Done += " " + note + "."
		}
	}
	var text bytes.Buffer
	if err := templates()[name].ExecuteTemplate(&text, "layout.html", v); err != nil {
		panic(err) // a template does not match its data
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	w.Write(text.Bytes()) // fails only if the browser has disconnected
}

// clusterName returns the name that the leader has reported to v, or else the one that this server knows.
func (p *page) clusterName(v *visitor) string {
	switch {
	case v != nil && v.cluster != "":
		return v.cluster
	case p.name != nil:
		return p.name()
	}
	return ""
}

// showList renders the page at the path of l, which consists of one listing.
func (p *page) showList(w http.ResponseWriter, r *http.Request, v *visitor, title string, l *listing, rows any, err error) {
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	p.show(w, r, http.StatusOK, strings.TrimPrefix(l.At, "/"), view{Title: title, At: l.At, Visitor: v, Body: struct {
		List *listing
		Rows any
	}{l, rows}})
}

// leaderless is the data of the page that replaces all others while the cluster has no leader.
type leaderless struct {
	Finding  finding
	MayLogIn bool // the visitor is not known to be an administrator
}

// fail renders an error page.
func (p *page) fail(w http.ResponseWriter, r *http.Request, v *visitor, err error) {
	status := http.StatusServiceUnavailable
	if missing, ok := errors.AsType[*doctor.NoLeader](err); ok {
		body := leaderless{finding{missing.Finding(time.Now()), true}, missing.Server == ""}
		p.show(w, r, status, "leaderless", view{Title: "No leader", Visitor: v, Body: body})
		return
	}
	switch {
	case client.Refused(err, client.NotExist):
		status = http.StatusNotFound
	case client.Refused(err, client.InvalidArgument):
		status = http.StatusBadRequest
	case errors.As(err, new(*client.Error)):
		status = http.StatusForbidden
	}
	p.show(w, r, status, "failure", view{Title: "Request failed", Visitor: v, Body: reason(err)})
}

// flagsAsFields replaces the flags that a refusal advises with what a form has instead.
var flagsAsFields = strings.NewReplacer(
	"with --allow-degraded", "with the checkbox",
	"with --allow-pause", "with the checkbox",
	"with --fill", "with the checkbox",
	"with confirmation", "with the checkbox",
)

// reason returns the text of err to show to a visitor.
func reason(err error) string {
	var refused *client.Error
	if !errors.As(err, &refused) {
		return err.Error()
	}
	if refused.Detail == "" {
		return refused.Message
	}
	return flagsAsFields.Replace(refused.Detail)
}
