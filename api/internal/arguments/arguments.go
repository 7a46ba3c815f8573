// Package arguments decodes the parameters of a request into [Values], and leaves their meaning to the action.
// [ParseCurve] reads a query of the Curve form. A [Set] reads the query, form or JSON object of a request at /api/, and
// also checks the names and their shape.
//
// The errors of a Set quote no value, because some values are secret.
package arguments

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
)

// A Shape is the way in which the Curve form encodes a parameter.
type Shape uint8

// The shapes of parameters.
const (
	Scalar   Shape = iota // one string, number or boolean
	Document              // an object or an array, as JSON text
	Numbered              // a list, as the parameters NAME.1, NAME.2 and so on
	Commas                // a list, with commas between its elements
	Lines                 // a list, with one element on each line
)

func (s Shape) isList() bool { return s != Scalar && s != Document }

// A Set holds the parameters of one request at /api/.
type Set struct {
	shapes map[string]Shape
	values map[string][]string
	named  []string // the members of a JSON body, including those without a value
}

// New returns an empty set that accepts the parameters in shapes.
func New(shapes map[string]Shape) *Set {
	return &Set{shapes: shapes, values: make(map[string][]string)}
}

// AddForm adds the parameters of a query or of a URL-encoded form. A list repeats its name for each element.
func (s *Set) AddForm(form string) error {
	for pair := range strings.SplitSeq(form, "&") {
		if pair == "" {
			continue
		}

		spelling, encoded, hasValue := strings.Cut(pair, "=")
		name, err := s.formName(spelling)
		if err != nil {
			return err
		}
		if !hasValue { // a bare "DryRun" must not mean false
			return fmt.Errorf("parameter %s has no value: send %[1]s=VALUE", name)
		}

		value, err := url.QueryUnescape(encoded)
		if err != nil {
			return fmt.Errorf("parameter %s is not percent-encoded: send a percent sign as %%25", name)
		}
		if err := s.add(name, value); err != nil {
			return err
		}
	}
	return nil
}

func (s *Set) formName(encoded string) (string, error) {
	if strings.HasPrefix(strings.TrimSpace(encoded), "{") {
		return "", errors.New("the form looks like JSON: send JSON as the body, with the header Content-Type: application/json")
	}

	spelling, err := url.QueryUnescape(encoded)
	if err != nil {
		return "", fmt.Errorf("the name of parameter %.64q is not percent-encoded", encoded)
	}
	return s.name(spelling)
}

// name returns the name of the parameter with the given spelling.
func (s *Set) name(spelling string) (string, error) {
	name := UsualName(spelling)
	if _, known := s.shapes[name]; !known {
		return "", UnknownName(spelling, s.shapes)
	}
	return name, nil
}

// UnknownName returns the error for a parameter that is not among those of its action.
func UnknownName(spelling string, shapes map[string]Shape) error {
	accepted := slices.Sorted(maps.Keys(shapes))
	return fmt.Errorf("unknown parameter %.64q: this action takes %s", spelling, strings.Join(accepted, ", "))
}

func (s *Set) add(name, value string) error {
	earlier := s.values[name]
	switch {
	case len(earlier) == 0, s.shapes[name].isList():
		s.values[name] = append(earlier, value)
	case earlier[0] != value:
		return fmt.Errorf("parameter %s has two different values, but is not a list", name)
	}
	return nil
}

// Values returns the parameters as the actions read them.
func (s *Set) Values() Values {
	values := make(Values)
	s.each(func(name, text string) { values[name] = Value{Text: text} })
	for _, name := range s.named {
		if len(s.values[name]) == 0 {
			values[name] = Value{Null: true}
		}
	}
	return values
}

// Query returns the parameters in the Curve form, sorted by name. Each begins with "&".
func (s *Set) Query() string {
	var query strings.Builder
	s.each(func(name, text string) {
		encoded := strings.ReplaceAll(url.QueryEscape(text), "+", "%20") // the Curve form has to guess what "+" means
		query.WriteString("&" + name + "=" + encoded)
	})
	return query.String()
}

// each calls visit for the parameters, sorted by name. It encodes a list according to its shape.
func (s *Set) each(visit func(name, text string)) {
	for _, name := range slices.Sorted(maps.Keys(s.values)) {
		values := s.values[name]
		switch s.shapes[name] {
		case Numbered:
			for i, value := range values {
				visit(fmt.Sprint(name, ".", i+1), value)
			}
		case Commas:
			visit(name, strings.Join(values, ","))
		case Lines:
			visit(name, strings.Join(values, "\n"))
		default:
			visit(name, values[0])
		}
	}
}
