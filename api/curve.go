package api

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/julienschmidt/httprouter"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/arguments"
	"github.com/localsnap/localsnap/internal/warning"
)

// headerWarnings carries a follower's warnings to the leader, which receives neither the body nor the original query.
const headerWarnings = "Localsnap-Warnings"

// A curveCall is a request in the form of OpenCurve's service. All methods have the same meaning, the parameters
// are in the query, and almost every failure has status 500.
type curveCall struct {
	http     *http.Request
	named    string // the action that the path names, if any
	hasBody  bool
	warnings string // about the request's encoding
}

// serveCurve handles a request that names its action in the query.
func (s *service) serveCurve(w http.ResponseWriter, r *http.Request, _ httprouter.Params) {
	query := queryOf(r)
	c := &curveCall{http: r, hasBody: hasBody(w, r)}
	c.warnings = cmp.Or(r.Header.Get(headerWarnings), warning.Join(c.warnOfBody(), warnOfPlus(query, arguments.FormEncoded(query))))
	s.serve(w, r, c)
}

// serveAction handles a request that names its action in the path. It moves that name into the query, so that
// the request passes the same guards, and can be forwarded to a leader of any version.
func (s *service) serveAction(w http.ResponseWriter, r *http.Request, route httprouter.Params) {
	action, given := route.ByName("action"), r.URL.RawQuery

	// Here "+" is always a space, because generated clients use form encoding. Other clients may not expect that.
	var ofPlus string
	if arguments.Handwritten(given) {
		ofPlus = warnOfPlus(given, true)
	}
	given = strings.ReplaceAll(given, "+", "%20")

	r = r.Clone(r.Context())
	r.URL.RawQuery = "Action=" + url.QueryEscape(action) + "&Version=" + currentVersion + "&" + numberLists(action, given)
	c := &curveCall{http: r, named: action, hasBody: hasBody(w, r)}
	c.warnings = warning.Join(c.warnOfBody(), ofPlus)
	s.serve(w, r, c)
}

// numberLists rewrites the lists of generated clients, NAME=a&NAME=b, as NAME.1=a&NAME.2=b. It leaves a list alone
// that has a numbered element already, so that the action rejects the mixture.
func numberLists(action, query string) string {
	described, _ := actions.Lookup(action) // an unknown action has no lists
	for name, shape := range described.Shapes {
		if shape != arguments.Numbered || arguments.ParseCurve(query).Has(name+".1") {
			continue
		}

		pairs, count := strings.Split(query, "&"), 0
		for i, pair := range pairs {
			if value, isElement := strings.CutPrefix(pair, name+"="); isElement {
				count++
				pairs[i] = fmt.Sprintf("%s.%d=%s", name, count, value)
			}
		}

		if onlyEmpty := count == 1 && !arguments.ParseCurve(query).Has(name); !onlyEmpty { // an empty parameter counts as missing
			query = strings.Join(pairs, "&")
		}
	}
	return query
}

// hasBody reports whether the body of r is not empty. A chunked body declares no length, so hasBody reads its first
// byte. A body that does not arrive in time counts as not empty.
func hasBody(w http.ResponseWriter, r *http.Request) bool {
	if r.ContentLength >= 0 {
		return r.ContentLength > 0
	}

	connection := http.NewResponseController(w)
	_ = connection.SetReadDeadline(time.Now().Add(slack)) // a request within this process has no connection
	defer connection.SetReadDeadline(time.Time{})
	_, err := io.ReadFull(r.Body, make([]byte, 1))
	return err != io.EOF
}

func (c *curveCall) warnOfBody() string {
	if !c.hasBody {
		return ""
	}
	return warning.IgnoredBody.With()
}

// warnOfPlus names the parameters whose values contain a "+", or returns "".
func warnOfPlus(query string, readAsSpace bool) string {
	var names []string
	for pair := range strings.SplitSeq(query, "&") {
		if name, value, _ := strings.Cut(pair, "="); strings.Contains(value, "+") {
			names = append(names, name)
		}
	}

	switch {
	case len(names) == 0:
		return ""
	case readAsSpace:
		return warning.PlusAsSpace.With(arguments.ListNames(names))
	}
	return warning.PlusAsPlus.With(arguments.ListNames(names))
}

func (c *curveCall) decode(now time.Time) (actions.Request, error) {
	query := queryOf(c.http)
	if len(query) > maxQuery {
		return actions.Request{Warnings: c.warnings}, apierror.New(client.BadRequest, "the query is %d bytes long; the limit is %d", len(query), maxQuery)
	}

	r, err := actions.ParseCurve(arguments.ParseCurve(query), now)
	if known := r.Action.Name != ""; known && c.hasBody && r.Action.IsStrict() {
		return r, apierror.New(client.BadRequest, "%s takes no body here: send its parameters in the query, or send a form or JSON to /api/%[1]s", r.Action.Name)
	}

	r.Warnings = warning.Join(r.Warnings, c.warnings)
	if err != nil {
		return r, err
	}

	if c.named != "" && c.named != r.Action.Name { // a proxy may filter by path
		return r, apierror.New(client.BadRequest, "the path names the action %.64q, but parameter Action names %s", c.named, r.Action.Name)
	}
	return r, nil
}

func (c *curveCall) copyFor(ctx context.Context, address string) (*http.Request, error) {
	r, err := newForwardedRequest(ctx, address, servicePath, c.http.URL.RawQuery, nil)
	if err != nil {
		return nil, err
	}

	if c.warnings != "" {
		r.Header.Set(headerWarnings, c.warnings)
	}
	return r, nil
}

func (c *curveCall) status(_ http.Header, err error) int { return curveStatus(err) }

func curveStatus(err error) int {
	if err == nil {
		return http.StatusOK
	}
	return apierror.From(err).Code.HTTPStatus()
}

func (c *curveCall) logged() string { return c.http.URL.RawQuery }
