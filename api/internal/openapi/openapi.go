// Package openapi builds an OpenAPI 3.0 description from Go types.
package openapi

import (
	"encoding/json"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// An API is the subject of a description.
type API struct {
	Info     Info
	Actions  []Action
	Failure  reflect.Type        // of the reply to a request that fails
	Statuses []int               // of the failures that a client should expect
	Types    map[string]TypeText // by the name of the Go type
}

// An Action is one operation of an API.
type Action struct {
	Name        string
	Path        string
	Tag         string // names its group of actions
	Summary     string
	Description string
	ReadOnly    bool // it is described with GET instead of POST
	HasBody     bool // its parameters are in a JSON object instead of the query
	Parameters  []Parameter
	Headers     []Parameter
	Reply       reflect.Type
}

// A Parameter is one parameter of an Action. In a query, a slice repeats the name for each element.
type Parameter struct {
	Name        string
	Description string
	Type        reflect.Type
	Required    bool
}

// Info is the head of a description.
type Info struct {
	Title       string `json:"title"`
	Description string `json:"description"`
	Version     string `json:"version"`
}

// These types follow the objects of the specification.
type (
	document struct {
		OpenAPI    string                          `json:"openapi"`
		Info       Info                            `json:"info"`
		Security   []map[string][]string           `json:"security"`
		Tags       []tag                           `json:"tags"`
		Paths      map[string]map[string]operation `json:"paths"`
		Components components                      `json:"components"`
	}
	tag struct {
		Name string `json:"name"`
	}
	components struct {
		Schemas   map[string]*schema        `json:"schemas"`
		Responses map[string]response       `json:"responses,omitempty"`
		Security  map[string]securityScheme `json:"securitySchemes"`
	}
	securityScheme struct {
		Type   string `json:"type"`
		Scheme string `json:"scheme"`
	}
	operation struct {
		ID          string              `json:"operationId"`
		Tags        []string            `json:"tags"`
		Summary     string              `json:"summary"`
		Description string              `json:"description"`
		Parameters  []parameter         `json:"parameters,omitempty"`
		Body        *requestBody        `json:"requestBody,omitempty"`
		Responses   map[string]response `json:"responses"`
	}
	parameter struct {
		Name        string  `json:"name"`
		In          string  `json:"in"`
		Description string  `json:"description,omitempty"`
		Required    bool    `json:"required,omitempty"`
		Schema      *schema `json:"schema"`
	}
	requestBody struct {
		Required bool                 `json:"required"`
		Content  map[string]mediaType `json:"content"`
	}
	response struct {
		Ref         string               `json:"$ref,omitempty"`
		Description string               `json:"description,omitempty"`
		Headers     map[string]header    `json:"headers,omitempty"`
		Content     map[string]mediaType `json:"content,omitempty"`
	}
	header struct {
		Description string  `json:"description"`
		Schema      *schema `json:"schema"`
	}
	mediaType struct {
		Schema *schema `json:"schema"`
	}
)

// Describe returns the description as JSON.
func Describe(api API) ([]byte, error) {
	types := schemas{named: make(map[string]*schema), texts: api.Types}
	d := document{
		OpenAPI:  "3.0.3",
		Info:     api.Info,
		Security: []map[string][]string{{"token": {}}, {}}, // the empty one allows a client certificate, or no authentication
		Tags:     tagsOf(api.Actions),
		Paths:    make(map[string]map[string]operation),
		Components: components{
			Schemas:   types.named,
			Responses: make(map[string]response),
			Security:  map[string]securityScheme{"token": {Type: "http", Scheme: "bearer"}},
		},
	}

	failures := map[string]response{"default": types.response("The request has failed.", api.Failure)}
	for _, status := range api.Statuses {
		name := strings.ReplaceAll(http.StatusText(status), " ", "")
		d.Components.Responses[name] = types.failure(status, api.Failure)
		failures[strconv.Itoa(status)] = response{Ref: "#/components/responses/" + name}
	}

	for _, a := range api.Actions {
		op := types.operation(a)
		maps.Copy(op.Responses, failures)

		method := "post"
		if a.ReadOnly {
			method = "get"
		}
		d.Paths[a.Path] = map[string]operation{method: op}
	}
	return json.MarshalIndent(d, "", "  ")
}

// tagsOf returns the tags of some actions, sorted by name.
func tagsOf(actions []Action) []tag {
	used := make(map[string]bool)
	for _, a := range actions {
		used[a.Tag] = true
	}

	var tags []tag
	for _, name := range slices.Sorted(maps.Keys(used)) {
		tags = append(tags, tag{name})
	}
	return tags
}

func (s schemas) operation(a Action) operation {
	op := operation{
		ID: a.Name, Tags: []string{a.Tag}, Summary: a.Summary, Description: a.Description,
		Responses: map[string]response{"200": s.response("The request has succeeded.", a.Reply)},
	}

	if a.HasBody {
		op.Body = s.body(a.Parameters)
	} else {
		op.Parameters = s.parameters("query", a.Parameters)
	}
	op.Parameters = append(op.Parameters, s.parameters("header", a.Headers)...)
	return op
}

func (s schemas) parameters(in string, list []Parameter) []parameter {
	var described []parameter
	for _, p := range list {
		described = append(described, parameter{Name: p.Name, In: in, Description: p.Description, Required: p.Required, Schema: s.of(p.Type)})
	}
	return described
}

// body describes a JSON object with the given members. It returns nil if there are none.
func (s schemas) body(members []Parameter) *requestBody {
	if len(members) == 0 {
		return nil
	}

	object := &schema{Type: "object", Properties: make(map[string]*schema), Further: &further{allowed: false}}
	for _, p := range members {
		object.Properties[p.Name] = s.of(p.Type).describedAs(p.Description)
		if p.Required {
			object.Required = append(object.Required, p.Name)
		}
	}
	return &requestBody{Required: true, Content: asJSON(object)}
}

func (s schemas) response(description string, t reflect.Type) response {
	return response{Description: description, Content: asJSON(s.of(t))}
}

func (s schemas) failure(status int, t reflect.Type) response {
	r := s.response(http.StatusText(status)+". The reply names the cause.", t)
	if status == http.StatusServiceUnavailable {
		r.Headers = map[string]header{"Retry-After": {"The seconds to wait before the next attempt.", &schema{Type: "integer"}}}
	}
	return r
}

func asJSON(s *schema) map[string]mediaType { return map[string]mediaType{"application/json": {s}} }
