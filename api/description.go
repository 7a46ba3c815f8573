package api

import (
	"net/http"
	"reflect"
	"slices"
	"sync"

	"github.com/google/uuid"
	"github.com/julienschmidt/httprouter"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/openapi"
)

// The OpenAPI description has three sources: the table of actions, the types of the Go client's methods,
// and the handlers, which show the required parameters.

const (
	descriptionPath = "/openapi.json"
	currentVersion  = "1.5" // the generation of the API that the description has
)

var description = sync.OnceValues(func() ([]byte, error) {
	var described []openapi.Action
	for name, row := range actions {
		if row.rights.include(owners | anyUser) {
			described = append(described, describeAction(name, row.handle))
		}
	}

	info := openapi.Info{
		Title: "localsnap", Version: currentVersion,
		Description: "The actions that the owners of volumes can call. Retry a request only if its Code is -4. The manual's API reference explains each action.",
	}
	return openapi.Describe(info, described, reflect.TypeFor[client.Reply]())
})

func describeAction(name string, handle handler) openapi.Action {
	method, _ := reflect.TypeFor[*client.Client]().MethodByName(name) // each action has one
	a := openapi.Action{Name: name, Path: servicePath + "/" + name, ReadOnly: isQuery(name), Reply: reflect.TypeFor[client.Reply]()}
	if returnsValue := method.Type.NumOut() > 1; returnsValue {
		a.Reply = replyType(name, method.Type.Out(0))
	}

	fields := slices.DeleteFunc(reflect.VisibleFields(method.Type.In(2)), func(f reflect.StructField) bool { return f.Anonymous })
	for _, field := range fields {
		if sentAsJSON := field.Type == reflect.TypeFor[client.PersistentVolume](); sentAsJSON {
			field.Name, field.Type = "Record", reflect.TypeFor[string]()
		}
		a.Parameters = append(a.Parameters, openapi.Parameter{Name: field.Name, Type: field.Type, Required: alwaysRequires(handle, field.Name, fields)})
	}
	return a
}

// alwaysRequires reports whether each form of an action requires a parameter. One given parameter selects a form.
func alwaysRequires(handle handler, name string, fields []reflect.StructField) bool {
	for _, given := range fields {
		query := given.Name + "=" + uuid.Max.String() // also valid as a name
		if given.Name == name {
			query = ""
		}

		p := parse(query, 0)
		handle(p)
		if !slices.Contains(p.missing, name) && !slices.Contains(p.missing, name+".1") {
			return false
		}
	}
	return true
}

// serveDescription needs no authentication, because the description is the same for all clusters.
func serveDescription(w http.ResponseWriter, _ *http.Request, _ httprouter.Params) {
	text, err := description()
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(text) // fails only if the client has disconnected
}
