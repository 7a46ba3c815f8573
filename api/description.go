package api

import (
	_ "embed" // for texts.json
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"sync"

	"github.com/google/uuid"
	"github.com/julienschmidt/httprouter"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/arguments"
	"github.com/localsnap/localsnap/api/internal/openapi"
)

// The OpenAPI descriptions have five sources: the table of actions, their signatures, the handlers, which show the
// required parameters, the manual's text, and the comments of the Go client's reply types.

const (
	restDescriptionPath  = restPath + "openapi.json"
	curveDescriptionPath = "/openapi.json"
	currentVersion       = "1.5" // the generation of the API that the descriptions have
)

// textsJSON is generated from docs/api and api/client by "go test ./api -run TestTexts -rewrite". Edit those, and
// not that file.
//
//go:embed texts.json
var textsJSON []byte

// texts is the content of texts.json. All text is Markdown.
type texts struct {
	Codes   []string // each code with its meaning
	Key     string   // about the header Idempotency-Key
	Actions map[string]actionText
	Types   map[string]openapi.TypeText // of the replies, by their names in package client
}

type actionText struct {
	Tag         string // its chapter of the manual
	Summary     string // one sentence
	Description string
	Parameters  map[string]string `json:",omitempty"`
}

// descriptions builds each description at its first use. The keys are their paths.
var descriptions = map[string]func() ([]byte, error){
	restDescriptionPath:  describeOnce(texts.describeREST),
	curveDescriptionPath: describeOnce(texts.describeCurve),
}

func describeOnce(describe func(texts) openapi.API) func() ([]byte, error) {
	return sync.OnceValues(func() ([]byte, error) {
		var t texts
		if err := json.Unmarshal(textsJSON, &t); err != nil {
			return nil, fmt.Errorf("decode texts.json: %w", err)
		}
		return openapi.Describe(describe(t))
	})
}

// describeREST describes the actions at /api/, except for the cluster's internal ones.
func (t texts) describeREST() openapi.API {
	described := t.newAPI("The actions of localsnap. Parameters can be in the query, a form or a JSON object.")
	described.Statuses = []int{
		http.StatusBadRequest, http.StatusUnauthorized, http.StatusForbidden,
		http.StatusNotFound, http.StatusConflict, http.StatusServiceUnavailable,
	}

	for _, action := range actions.All() {
		if action.Internal {
			continue
		}

		a := t.newAction(action, restPath+action.Name)
		a.HasBody = !a.ReadOnly
		for _, p := range action.Parameters {
			parameter := t.newParameter(action, p)
			parameter.Required = parameter.Required && p.Spelling != "User"
			a.Parameters = append(a.Parameters, parameter)
		}
		described.Actions = append(described.Actions, a)
	}
	return described
}

// describeCurve describes the owners' actions at /SnapshotCloneService/.
func (t texts) describeCurve() openapi.API {
	described := t.newAPI("The actions that the owners of volumes can call. Every failure except -5 has status 500. New clients should use " + restDescriptionPath + ".")

	for _, action := range actions.All() {
		if !action.Rights.Include(access.Owners | access.AnyUser) {
			continue
		}

		a := t.newAction(action, servicePath+"/"+action.Name)
		for _, p := range action.Parameters {
			parameter := t.newParameter(action, p)
			parameter.Name = p.Spelling // generated clients have this spelling in their API
			if packed := p.Shape != arguments.Scalar && p.Shape != arguments.Numbered; packed {
				parameter.Type = reflect.TypeFor[string]()
			}
			a.Parameters = append(a.Parameters, parameter)
		}
		described.Actions = append(described.Actions, a)
	}
	return described
}

func (t texts) newAPI(introduction string) openapi.API {
	text := introduction + " In replies, sizes are in bytes, and times in microseconds since the Unix epoch. " +
		"Later versions can add fields, and values of enums.\n\n" +
		"Each reply has a `Code`. Any action can fail with -1, -4, -5, -7 or -24, and lists its other codes.\n"
	for _, code := range t.Codes {
		text += "\n* " + code
	}

	return openapi.API{
		Info:    openapi.Info{Title: "localsnap", Version: currentVersion, Description: text},
		Failure: reflect.TypeFor[client.Reply](),
		Types:   t.Types,
	}
}

// newAction describes an action, except for its parameters.
func (t texts) newAction(action actions.Action, path string) openapi.Action {
	text := t.Actions[action.Name]
	a := openapi.Action{
		Name: action.Name, Path: path, ReadOnly: action.Query, Reply: action.Reply,
		Tag: text.Tag, Summary: text.Summary, Description: text.Description,
	}

	switch {
	case action.Rights.Include(access.Managers | access.AnyManager):
		a.Description += "\n\nThis action is for administrators, and for the managers of tenants."
	case !action.Rights.Include(access.Owners | access.AnyUser | access.Anonymous):
		a.Description += "\n\nThis action is for administrators."
	}
	if action.Keyed {
		a.Headers = []openapi.Parameter{{Name: headerIdempotencyKey, Description: t.Key, Type: reflect.TypeFor[string]()}}
	}
	return a
}

func (t texts) newParameter(action actions.Action, p actions.Parameter) openapi.Parameter {
	name := p.Name()
	return openapi.Parameter{Name: name, Description: t.Actions[action.Name].Parameters[name], Type: p.Type, Required: alwaysRequires(action, name)}
}

// alwaysRequires reports whether each form of an action requires a parameter. One given parameter selects a form.
func alwaysRequires(action actions.Action, name string) bool {
	for given := range action.Shapes {
		values := arguments.Values{given: {Text: uuid.Max.String()}} // also valid as a name
		delete(values, name)

		missing := action.Missing(values)
		if !slices.Contains(missing, name) && !slices.Contains(missing, name+".1") {
			return false
		}
	}
	return true
}

// serveDescription needs no authentication, because the descriptions are the same for all clusters.
func serveDescription(w http.ResponseWriter, r *http.Request, _ httprouter.Params) {
	text, err := descriptions[r.URL.Path]()
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", jsonType)
	_, _ = w.Write(text) // fails only if the client has disconnected
}
