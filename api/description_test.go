package api

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/arguments"
	"github.com/localsnap/localsnap/fsm"
)

// strictDescriptions has the served descriptions, by the prefix of their actions' paths.
var strictDescriptions = map[string]func() (*openapi3.T, error){
	restPath:          sync.OnceValues(func() (*openapi3.T, error) { return loadStrict(restDescriptionPath) }),
	servicePath + "/": sync.OnceValues(func() (*openapi3.T, error) { return loadStrict(curveDescriptionPath) }),
}

// loadStrict returns a served description, changed to reject the fields that it lacks.
func loadStrict(path string) (*openapi3.T, error) {
	served := httptest.NewRecorder()
	new(Server).Handler().ServeHTTP(served, httptest.NewRequest(http.MethodGet, path, nil))
	loader := openapi3.NewLoader()
	d, err := loader.LoadFromData(served.Body.Bytes())
	if err != nil {
		return nil, err
	}

	for name, s := range d.Components.Schemas {
		if len(s.Value.Enum) > 0 {
			continue
		}
		if open := s.Value.AdditionalProperties.Has; open == nil || !*open {
			return nil, fmt.Errorf("%s: schema %s does not allow further fields", path, name)
		}
		s.Value.WithoutAdditionalProperties()
	}
	return d, d.Validate(loader.Context)
}

// describedOperations returns an action's operation in each description that has one, by the prefix of its path.
func describedOperations(t *testing.T, action string) map[string]*openapi3.Operation {
	t.Helper()
	found := map[string]*openapi3.Operation{}
	for prefix, load := range strictDescriptions {
		d, err := load()
		if err != nil {
			t.Fatal(err)
		}
		if path := d.Paths.Value(prefix + action); path != nil {
			found[prefix] = cmp.Or(path.Get, path.Post)
		}
	}
	return found
}

// describedParameters returns the parameters in an operation's query, headers and body.
func describedParameters(op *openapi3.Operation) map[string]*openapi3.Parameter {
	found := map[string]*openapi3.Parameter{}
	for _, p := range op.Parameters {
		found[arguments.UsualName(p.Value.Name)] = p.Value
	}
	if op.RequestBody == nil {
		return found
	}

	object := op.RequestBody.Value.Content.Get(jsonType).Schema.Value
	for name, member := range object.Properties {
		found[name] = &openapi3.Parameter{Description: member.Value.Description, Required: slices.Contains(object.Required, name), Schema: member}
	}
	return found
}

// checkDescribed validates a reply of the golden scripts. A request that has succeeded must also have had each
// parameter that the descriptions require.
func checkDescribed(t *testing.T, query string, status int, reply string) {
	t.Helper()
	var value map[string]any
	if err := json.Unmarshal([]byte(reply), &value); err != nil {
		t.Fatal(err)
	}

	values := arguments.ParseCurve(query)
	for _, op := range describedOperations(t, values["Action"].Text) {
		response := cmp.Or(op.Responses.Status(status), op.Responses.Default())
		if err := response.Value.Content.Get(jsonType).Schema.Value.VisitJSON(value); err != nil {
			t.Errorf("%s: %.300v", query, err)
		}

		for name, parameter := range describedParameters(op) {
			given := values.Has(name) || values.Has(name+".1")
			if status == http.StatusOK && parameter.Required && !given {
				t.Errorf("%s: succeeds without %s", query, name)
			}
		}
	}
}

func TestDescriptionsAreComplete(t *testing.T) {
	t.Parallel()
	if *rewrite {
		return // this binary has the previous texts.json
	}

	for _, action := range actions.All() {
		name := action.Name
		ops := describedOperations(t, name)
		if action.Internal {
			if len(ops) > 0 {
				t.Errorf("%s is internal, but is described", name)
			}
			continue
		}

		if forOwners := action.Rights.Include(access.Owners | access.AnyUser); ops[restPath] == nil || forOwners != (len(ops) == 2) {
			t.Fatalf("%s is for owners: %v, but is described as %v", name, forOwners, ops)
		}
		for _, op := range ops {
			checkComplete(t, action, op)
		}
	}

	for prefix, op := range describedOperations(t, "CreateSnapshots") {
		described := describedParameters(op)
		if list := described["Snapshot"]; !list.Required || !list.Schema.Value.Type.Is("array") {
			t.Errorf("%sCreateSnapshots does not require an array", prefix)
		}
		if required := described["User"].Required; required == (prefix == restPath) {
			t.Errorf("%sCreateSnapshots requires User: %v", prefix, required)
		}
	}
}

func TestRepliesAreDescribed(t *testing.T) {
	t.Parallel()
	if *rewrite {
		return // this binary has the previous texts.json
	}

	for prefix, load := range strictDescriptions {
		d, err := load()
		if err != nil {
			t.Fatal(err)
		}

		fields, enums := 0, 0
		for name, object := range d.Components.Schemas {
			for field, s := range object.Value.Properties {
				fields++
				if s.Value.Description == "" {
					t.Errorf("%s: %s.%s has no description", prefix, name, field)
				}
				if len(s.Value.AllOf) == 1 && len(s.Value.AllOf[0].Value.Enum) > 0 {
					enums++
				}
			}
		}
		t.Logf("%s: %d actions, %d tags, %d fields, of which %d have an enum", prefix, d.Paths.Len(), len(d.Tags), fields, enums)

		status := d.Components.Schemas["FileInfo"].Value.Properties["Status"].Value
		if !strings.Contains(status.Description, "`1` (Flattening): a clone that") || status.VisitJSON(1.0) != nil || status.VisitJSON(9.0) == nil {
			t.Errorf("%s: FileInfo.Status is no enum, or is described as %q", prefix, status.Description)
		}
	}
}

func checkComplete(t *testing.T, action actions.Action, op *openapi3.Operation) {
	t.Helper()
	if op.Summary == "" || op.Description == "" || len(op.Tags) != 1 || op.Tags[0] == "" {
		t.Errorf("%s has no text or no tag", action.Name)
	}

	var want []string
	for _, p := range action.Parameters {
		want = append(want, p.Name())
	}
	if action.Keyed {
		want = append(want, headerIdempotencyKey)
	}

	described := describedParameters(op)
	if len(described) != len(want) {
		t.Errorf("%s is described with %d parameters, but reads %v", action.Name, len(described), want)
	}
	for _, name := range want {
		if p := described[name]; p == nil || p.Description == "" {
			t.Errorf("%s: parameter %s is not described", action.Name, name)
		}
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
