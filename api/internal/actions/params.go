package actions

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/arguments"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/warning"
)

// defaultLimit is the page size of a list when Limit is absent.
const defaultLimit = 10

// params holds the parameters of a request. Reading a malformed or missing required parameter
// returns the zero value and records the first such error. An empty parameter counts as missing.
type params struct {
	now    uint64 // arrival time in microseconds since the Unix epoch
	values arguments.Values
	err    *client.Error

	read    map[string]bool // names whose values the action has read
	missing []string        // required names that are not given

	userDefaults bool // a required User may be omitted, and then means the caller
	needsUser    bool // the action has required such an omitted User
}

func newParams(values arguments.Values, now uint64) *params {
	return &params{now: now, values: values, read: make(map[string]bool)}
}

// warnings names the parameters that had no effect, or returns "". Curve's clients need the server
// to accept some of those (foreign.go), but a misspelled name should not go unnoticed. Call it after
// the action has read its parameters.
func (p *params) warnings() string {
	var ignored, repeated, warnings []string
	for name, value := range p.values {
		switch {
		case !p.read[name] && p.has(name) && name != "":
			ignored = append(ignored, name)
		case p.read[name] && value.Repeated:
			repeated = append(repeated, name)
		}
	}
	if len(ignored) > 0 {
		warnings = append(warnings, warning.IgnoredParameters.With(arguments.ListNames(ignored)))
	}
	if len(repeated) > 0 {
		warnings = append(warnings, warning.RepeatedParameters.With(arguments.ListNames(repeated)))
	}
	return warning.Join(warnings...)
}

func (p *params) fail(format string, args ...any) {
	if p.err == nil {
		p.err = apierror.New(client.BadRequest, format, args...)
	}
}

// given reports whether the request has a parameter, even an empty one.
func (p *params) given(name string) bool { return p.values.Given(name) }

// has reports whether a parameter is given and not empty.
func (p *params) has(name string) bool { return p.values.Has(name) }

// optional returns a parameter, or "" if it is missing.
func (p *params) optional(name string) string {
	p.read[name] = true
	switch value := p.values[name]; {
	case value.Err != nil:
		p.fail("parameter %s: %v", name, value.Err)
	case !utf8.ValidString(value.Text):
		p.fail("parameter %s: %.64q is not valid UTF-8", name, value.Text)
	default:
		return value.Text
	}
	return ""
}

// required returns a parameter that must be given.
func (p *params) required(name string) string {
	omitsUser := name == "User" && !p.given(name) // an empty value is an error, because it usually comes from an unset variable
	switch {
	case omitsUser && p.userDefaults:
		p.needsUser = true
	case !p.has(name):
		p.missing = append(p.missing, name)
		p.fail("parameter %s is required and must not be empty", name)
	}
	return p.optional(name)
}

// secret is like required, but its errors quote no part of the value.
func (p *params) secret(name string) string {
	if value := p.values[name]; value.Err != nil || !utf8.ValidString(value.Text) {
		p.fail("parameter %s is not percent-encoded UTF-8", name)
	}
	return p.required(name)
}

// filled returns a parameter that may be missing but must not be empty.
func (p *params) filled(name string) string {
	if p.given(name) && !p.has(name) {
		p.fail("parameter %s must not be empty if it is given", name)
	}
	return p.optional(name)
}

// list returns the values of the required parameters name.1, name.2 and so on. Any other index,
// a gap or an empty value is an error: ignoring it would silently shorten the list.
func (p *params) list(name string) []string {
	values := []string{p.required(name + ".1")}
	for {
		next := fmt.Sprint(name, ".", len(values)+1)
		if !p.given(next) {
			break
		}
		values = append(values, p.required(next))
	}
	var stray []string
	for other := range p.values {
		if !p.read[other] && p.inList(other, name) {
			stray = append(stray, other)
			p.read[other] = true
		}
	}
	if len(stray) > 0 {
		p.fail("parameter %s: %s.N must be numbered from 1 without gaps", arguments.ListNames(stray), name)
	}
	return values
}

// inList reports whether a parameter is given, and belongs to a list.
func (p *params) inList(name, list string) bool {
	return p.given(name) && (name == list || strings.HasPrefix(name, list+"."))
}

// optionalList is like list, but returns nil if the request has no parameter of the list.
func (p *params) optionalList(name string) []string {
	for given := range p.values {
		if p.inList(given, name) {
			return p.list(name)
		}
	}
	return nil
}

// number returns an integer from 0 to most, or otherwise if the parameter is missing.
func (p *params) number(name string, most, otherwise uint64) uint64 {
	text := p.optional(name)
	if text == "" {
		return otherwise
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil || n > most {
		p.fail("parameter %s: %.64q is not an integer from 0 to %d", name, text, most)
	}
	return n
}

// chunkserver returns the required parameter ID.
func (p *params) chunkserver() chunk.ChunkserverID {
	p.required("ID")
	return chunk.ChunkserverID(p.number("ID", math.MaxUint32, 0))
}

// gib reads a required size in GiB and returns it in bytes. On overflow it returns the largest
// uint64, which is also an invalid volume size.
func (p *params) gib(name string) uint64 {
	const gib = 1 << 30
	p.required(name)
	n := p.number(name, math.MaxUint64, 0)
	if n > math.MaxUint64/gib {
		return math.MaxUint64
	}
	return n * gib
}

// flag returns a bool, or false if it is missing.
func (p *params) flag(name string) bool {
	switch text := p.optional(name); text {
	case "true", "True", "TRUE", "1":
		return true
	case "", "false", "False", "FALSE", "0":
	default:
		p.fail("parameter %s: %.64q is not a boolean; use true, True, TRUE, 1, false, False, FALSE or 0", name, text)
	}
	return false
}

// uuid returns a UUID, or uuid.Nil if the parameter is missing.
func (p *params) uuid(name string) uuid.UUID {
	text := p.optional(name)
	if text == "" {
		return uuid.Nil
	}
	id, ok := parseUUID(text)
	if !ok {
		p.fail("parameter %s: %.64q is not a UUID like 26ffe85b-55e8-46c4-8823-0104fcf9b362", name, text)
	}
	return id
}

// parseUUID parses a UUID in canonical form. It rejects uuid.Nil, which stands for "none".
func parseUUID(text string) (id uuid.UUID, ok bool) {
	id, err := uuid.Parse(text)
	return id, err == nil && len(text) == len(id.String()) && id != uuid.Nil
}

// requiredUUID returns a UUID that must be given.
func (p *params) requiredUUID(name string) uuid.UUID {
	p.required(name)
	return p.uuid(name)
}

// page returns the parameters Limit and Offset.
func (p *params) page() fsm.Page {
	limit := p.number("Limit", math.MaxUint64, defaultLimit)
	offset := p.number("Offset", math.MaxUint64, 0)
	return fsm.Page{Limit: int(min(limit, math.MaxInt)), Offset: int(min(offset, math.MaxInt))}
}

// choice returns an enumeration value from 0 to last, or nil if the parameter is missing.
func choice[T ~uint8](p *params, name string, last T) *T {
	if !p.has(name) {
		return nil
	}
	n := T(p.number(name, uint64(last), 0))
	return &n
}
