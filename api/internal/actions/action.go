package actions

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/arguments"
	"github.com/localsnap/localsnap/api/retry"
)

// An Action describes a row of the table to the code that serves it over HTTP. Callers must not modify it.
type Action struct {
	Name   string
	Rights access.Rights

	Query    bool // its name declares it read-only, so GET may call it at /api/
	ReadOnly bool // it changes nothing, like every query
	Keyed    bool // it accepts an idempotency key
	Deposes  bool // it can end the leader's term
	Frequent bool // it is a heartbeat
	Secret   bool // its parameters contain a credential
	Internal bool // only the cluster's own processes call it

	// BearsRepeat means that it is a change without a key whose repeat does no harm, so it needs no [Claim].
	BearsRepeat bool

	// These are derived from the Go client's method of the same name, so a new action needs no further declaration.
	Parameters []Parameter
	Shapes     map[string]arguments.Shape // of the parameters, and of User, which every action accepts
	Reply      reflect.Type
}

// A Parameter is a field of an action's request type in the Go client.
type Parameter struct {
	Spelling string // the field's name, which may be an alias
	Type     reflect.Type
	Shape    arguments.Shape
}

// Name returns the name by which the handlers and the manual know p.
func (p Parameter) Name() string { return arguments.UsualName(p.Spelling) }

// Lookup returns the action with a name, or the zero Action.
func Lookup(name string) (a Action, known bool) {
	a, known = catalog()[name]
	return a, known
}

// All returns all actions, sorted by name.
func All() []Action {
	return slices.SortedFunc(maps.Values(catalog()), func(a, b Action) int { return strings.Compare(a.Name, b.Name) })
}

// Missing returns the parameters that the action requires in addition to values.
func (a Action) Missing(values arguments.Values) []string {
	p := newParams(values, 0)
	table[a.Name].handle(p)
	return p.missing
}

// structured describes the fields of the Go client's requests that it packs into one string. In a JSON body, they are
// arrays or objects.
var structured = map[string]Parameter{
	"CreateJoinToken.Roles":                {"Roles", reflect.TypeFor[[]string](), arguments.Commas},
	"ReportRunner.Exposed":                 {"Exposed", reflect.TypeFor[[]string](), arguments.Lines},
	"ReportRunner.Repositories":            {"Repositories", reflect.TypeFor[[]client.AllowedRepository](), arguments.Document},
	"SetPersistentVolume.PersistentVolume": {"Record", reflect.TypeFor[client.PersistentVolume](), arguments.Document},
	"UpdateBackupRun.Backups":              {"Backups", reflect.TypeFor[[]client.StoredBackup](), arguments.Document},
}

// catalog returns the description of each action, by name.
var catalog = sync.OnceValue(func() map[string]Action {
	all := make(map[string]Action)
	for name, row := range table {
		all[name] = row.describe(name)
	}
	return all
})

func (r row) describe(name string) Action {
	method, _ := reflect.TypeFor[*client.Client]().MethodByName(name) // each action has one
	query := retry.IsQuery(name)
	a := Action{
		Name: name, Rights: r.rights,
		Query: query, ReadOnly: query || r.readOnly,
		Keyed: r.keyed, Deposes: r.deposes, Frequent: r.frequent, Secret: r.secret, Internal: r.internal,
		BearsRepeat: r.bearsRepeat || r.frequent || r.rights.Include(access.Anonymous),
		Shapes:      map[string]arguments.Shape{"User": arguments.Scalar},
		Reply:       replyType(name, method.Type.Out(0)),
	}

	for _, field := range reflect.VisibleFields(method.Type.In(2)) {
		if field.Anonymous {
			continue
		}
		p := parameterOf(name, field)
		a.Parameters = append(a.Parameters, p)
		a.Shapes[p.Name()] = p.Shape
	}
	return a
}

func parameterOf(action string, field reflect.StructField) Parameter {
	if p, ok := structured[action+"."+field.Name]; ok {
		return p
	}
	if field.Type.Kind() == reflect.Slice {
		return Parameter{field.Name, field.Type, arguments.Numbered}
	}
	return Parameter{field.Name, field.Type, arguments.Scalar}
}

// replyType returns the type of an action's reply, given the first result of its client method.
// Some methods return only a part of the reply.
func replyType(action string, result reflect.Type) reflect.Type {
	switch {
	case action == "Clone":
		return reflect.TypeFor[client.CloneReply]()
	case result == reflect.TypeFor[error]():
		return reflect.TypeFor[client.Reply]()
	case result == reflect.TypeFor[string]():
		return reflect.TypeFor[client.UUIDReply]()
	case result == reflect.TypeFor[client.Reservation]():
		return reflect.TypeFor[client.ReservationReply]()
	}
	return result
}
