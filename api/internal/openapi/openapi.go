// Package openapi builds an OpenAPI 3.0 description from Go types.
package openapi

import (
	"encoding/json"
	"reflect"
	"strings"
)

// An Action is one operation of an API whose parameters are all in the query.
type Action struct {
	Name       string
	Path       string
	ReadOnly   bool // it is described with GET instead of POST
	Parameters []Parameter
	Reply      reflect.Type
}

// A Parameter is one parameter of an Action. A slice stands for the parameters NAME.1, NAME.2 and so on.
type Parameter struct {
	Name     string
	Type     reflect.Type
	Required bool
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
		Paths      map[string]map[string]operation `json:"paths"`
		Components components                      `json:"components"`
	}
	components struct {
		Schemas  schemas                   `json:"schemas"`
		Security map[string]securityScheme `json:"securitySchemes"`
	}
	securityScheme struct {
		Type   string `json:"type"`
		Scheme string `json:"scheme"`
	}
	operation struct {
		ID         string              `json:"operationId"`
		Parameters []parameter         `json:"parameters,omitempty"`
		Responses  map[string]response `json:"responses"`
	}
	parameter struct {
		Name        string  `json:"name"`
		In          string  `json:"in"`
		Description string  `json:"description,omitempty"`
		Required    bool    `json:"required,omitempty"`
		Schema      *schema `json:"schema"`
	}
	response struct {
		Description string               `json:"description"`
		Content     map[string]mediaType `json:"content"`
	}
	mediaType struct {
		Schema *schema `json:"schema"`
	}
)

// Describe returns the description as JSON. failure is the type of the reply to a request that fails.
func Describe(info Info, actions []Action, failure reflect.Type) ([]byte, error) {
	types := make(schemas)
	d := document{
		OpenAPI:    "3.0.3",
		Info:       info,
		Security:   []map[string][]string{{"token": {}}, {}}, // the empty one allows a client certificate, or no authentication
		Paths:      make(map[string]map[string]operation),
		Components: components{types, map[string]securityScheme{"token": {Type: "http", Scheme: "bearer"}}},
	}

	for _, a := range actions {
		op := operation{ID: a.Name, Responses: map[string]response{
			"200":     types.response("The request has succeeded.", a.Reply),
			"default": types.response("The request has failed.", failure),
		}}
		for _, p := range a.Parameters {
			op.Parameters = append(op.Parameters, types.parameter(p))
		}

		method := "post"
		if a.ReadOnly {
			method = "get"
		}
		d.Paths[a.Path] = map[string]operation{method: op}
	}
	return json.MarshalIndent(d, "", "  ")
}

func (s schemas) response(description string, t reflect.Type) response {
	return response{description, map[string]mediaType{"application/json": {s.of(t)}}}
}

func (s schemas) parameter(p Parameter) parameter {
	described := parameter{Name: p.Name, In: "query", Required: p.Required, Schema: s.of(p.Type)}
	if p.Type.Kind() == reflect.Slice { // a client sends each key of an object as a parameter
		described.Description = strings.ReplaceAll("The keys are NAME.1, NAME.2 and so on.", "NAME", p.Name)
		described.Schema = &schema{Type: "object", Values: s.of(p.Type.Elem())}
	}
	return described
}
