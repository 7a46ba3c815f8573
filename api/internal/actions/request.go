package actions

import (
	"maps"
	"time"

	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/arguments"
)

// A Request is a request whose parameters the handler has checked.
type Request struct {
	Action   Action
	Warnings string // about parameters without an effect, for client.Reply.Warnings

	user   string // the User parameter; empty in requests that span all users
	do     operation
	params *params
}

// ParseCurve checks the parameters of a request in the Curve form, which names its action among them. On error the
// request still has the action, if it is known, and its warnings.
func ParseCurve(values arguments.Values, now time.Time) (Request, error) {
	p := newParams(values, uint64(now.UnixMicro()))
	name := p.required("Action")
	action, known := Lookup(name)
	if !known {
		p.fail("parameter Action: unknown action %.64q", name)
		return Request{}, p.err
	}

	p.required("Version")

	// At /api/, package arguments refuses each unknown name.
	p.refuseWrongCase(action)
	p.refuseForeign(action)
	return newRequest(action, p)
}

// ParseREST is like [ParseCurve] for a request at /api/. If the action requires User and the request omits it,
// User is the caller. The request takes over values.
func ParseREST(action Action, values arguments.Values, now time.Time) (Request, error) {
	values["Action"] = arguments.Value{Text: action.Name} // the digest covers it, as in the Curve form
	p := newParams(values, uint64(now.UnixMicro()))
	p.userDefaults = true
	return newRequest(action, p)
}

// newRequest passes the parameters to the action's handler.
func newRequest(action Action, p *params) (Request, error) {
	name := p.required("Action")
	do := table[name].handle(p)
	p.refuseEmptyLimits(action)
	p.refuseUnread(action)
	do = concealing(audited(name, p, do))
	user := p.optional("User")

	r := Request{Action: action, Warnings: p.warnings()}
	if p.err != nil {
		return r, p.err
	}
	r.user, r.do, r.params = user, do, p
	return r, nil
}

// authorize returns the request to execute for a resolved caller, or the reason why that caller may not make it.
func (r Request) authorize(who access.Caller) (Request, error) {
	if !r.params.needsUser {
		return r, who.Authorize(r.Action.Name, r.Action.Rights, r.subject())
	}

	// An anonymous caller has no name, so User remains missing. If the cluster requires authentication, the caller
	// must learn of that first.
	if err := who.Authorize(r.Action.Name, r.Action.Rights, who.User); err != nil {
		return r, err
	}

	// Only the leader is certain to know the user of a token, so the handler has built its operation without a user.
	// It builds another from the same values.
	values := maps.Clone(r.params.values)
	values["User"] = arguments.Value{Text: who.User}
	return newRequest(r.Action, newParams(values, r.params.now))
}
