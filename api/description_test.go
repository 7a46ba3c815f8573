package api

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/localsnap/localsnap/fsm"
)

// strictDescription is the served description, changed to reject the fields that it lacks.
var strictDescription = sync.OnceValues(func() (*openapi3.T, error) {
	served := httptest.NewRecorder()
	new(Server).Handler().ServeHTTP(served, httptest.NewRequest(http.MethodGet, descriptionPath, nil))
	loader := openapi3.NewLoader()
	d, err := loader.LoadFromData(served.Body.Bytes())
	if err != nil {
		return nil, err
	}

	for _, s := range d.Components.Schemas {
		s.Value.WithoutAdditionalProperties()
	}
	return d, d.Validate(loader.Context)
})

// describedOperation returns nil for an action that the description omits.
func describedOperation(t *testing.T, action string) *openapi3.Operation {
	t.Helper()
	d, err := strictDescription()
	if err != nil {
		t.Fatal(err)
	}
	if path := d.Paths.Value(servicePath + "/" + action); path != nil {
		for _, op := range path.Operations() {
			return op
		}
	}
	return nil
}

// checkDescribed validates a reply of the golden scripts. A request that has succeeded must also have had each
// parameter that the description requires.
func checkDescribed(t *testing.T, query string, status int, reply string) {
	t.Helper()
	p := parse(query, 0)
	op := describedOperation(t, p.raw["Action"])
	if op == nil {
		return
	}

	response := op.Responses.Default()
	if status == http.StatusOK {
		response = op.Responses.Status(status)
		for _, parameter := range op.Parameters {
			if name := parameter.Value.Name; parameter.Value.Required && !p.has(name) && !p.has(name+".1") {
				t.Errorf("%s: succeeds without %s", query, name)
			}
		}
	}

	var value map[string]any
	if err := json.Unmarshal([]byte(reply), &value); err != nil {
		t.Fatal(err)
	}
	if err := response.Value.Content.Get("application/json").Schema.Value.VisitJSON(value); err != nil {
		t.Errorf("%s: %.300v", query, err)
	}
}

func TestDescriptionIsComplete(t *testing.T) {
	t.Parallel()
	for name, row := range actions {
		op := describedOperation(t, name)
		if forOwners := row.rights.include(owners | anyUser); forOwners != (op != nil) {
			t.Fatalf("%s is for owners: %v, but is described as %v", name, forOwners, op)
		}
		if op == nil {
			continue
		}

		described := map[string]bool{}
		for _, p := range op.Parameters {
			described[strings.ToLower(p.Value.Name)] = true // an alias differs only in its case
		}
		for _, read := range parametersOf(t, name) {
			if !described[strings.ToLower(strings.TrimSuffix(read, ".1"))] {
				t.Errorf("%s: parameter %s is not described", name, read)
			}
		}
	}

	if !describedOperation(t, "Clone").Parameters.GetByInAndName("query", "Destination").Required {
		t.Error("Clone does not require a destination")
	}
}

func TestActionInPath(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	handler := (&Server{Metadata: w}).Handler()
	ask := func(target, want string, header ...string) {
		t.Helper()
		r := httptest.NewRequest(http.MethodPost, servicePath+"/"+target, nil)
		if len(header) > 0 {
			r.Header.Set(header[0], header[1])
		}
		if got := body(t, do(handler, r)); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", target, got, want)
		}
	}

	ask("CreateFile?User=ann&File=/v&Size=1", `"Code":"0"`)
	ask("LabelFile?User=ann&File=/v&Label=a%20b%2B", `"Code":"0"`)
	ask("ListLabeled?User=ann&Label="+url.QueryEscape("a b+"), `"TotalCount":1`)

	ask("ListFile?User=ann&File=/v&Action=DeleteFile", "the path names")
	ask("ListFile?User=ann&File=/v", "the path names", headerQuery, "Action=DeleteFile")
	ask("ListFile&Action=DeleteFile?User=ann&File=/v", "unknown action")
	ask("DeleteFile?User=ann&File=/v", `"Code":"-`, "Sec-Fetch-Site", "cross-site")
	ask("DeleteFile?User=bob&File=/v", `"Code":"-7"`)

	w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: [32]byte{1}, User: fsm.Root, Admin: true}})
	ask("DeleteFile?User=ann&File=/v", `"Code":"-7"`)
	w.volume(t, "/v")
}
