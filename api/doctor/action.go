package doctor

import (
	"cmp"
	"fmt"
	"net"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// Verb is the kind of an [Action].
type Verb string

// The verbs that findings use.
const (
	Start   Verb = "start"   // start stopped roles
	Restart Verb = "restart" // restart running roles
	Stop    Verb = "stop"    // stop roles permanently
	Remove  Verb = "remove"  // remove a stopped role from the cluster
	Drain   Verb = "drain"   // move a chunkserver's replicas to other chunkservers
	Add     Verb = "add"     // start another chunkserver
	Keep    Verb = "keep"    // cancel a drain
	Free    Verb = "free"    // delete unneeded snapshots and volumes
	Wait    Verb = "wait"    // wait for the cluster to recover by itself
	Mend    Verb = "mend"    // perform the manual step described by Hint

	AcceptLoss Verb = "accept-loss" // continue from stale replicas
	Recreate   Verb = "recreate"    // continue from empty replicas
)

// Case is a condition that only the operator can decide.
type Case string

// The conditions on which an action can depend.
const (
	Lost     Case = "lost"     // the role and its disk are permanently lost
	Replaced Case = "replaced" // the role's disk is no longer trusted
)

// Action is one step of a finding's advice. The steps are performed in order. A step
// with If set applies only in that case.
type Action struct {
	Do   Verb
	Role string   `json:",omitempty"` // server, chunkserver, gateway or node
	IDs  []string `json:",omitempty"` // API IDs of the affected roles
	On   []string `json:",omitempty"` // machines to run it on; empty means this or any machine
	If   Case     `json:",omitempty"`
	Or   bool     `json:",omitempty"` // this is an alternative to the previous action
	Hint string   `json:",omitempty"`

	// Command, if set, is the action's text for a machine that runs localsnap node.
	Command string `json:",omitempty"`

	// GivesUp is set if the action discards data that only this role holds.
	GivesUp bool `json:",omitempty"`
}

// String returns the action as an instruction or a shell command.
func (a Action) String() string {
	text := a.Hint
	switch a.Do {
	case Start:
		text = fmt.Sprintf("systemctl start localsnap-%s; journalctl -u localsnap-%[1]s", a.Role)
	case Restart:
		text = "systemctl restart localsnap-" + a.Role
	case Stop:
		text = "systemctl disable --now localsnap-" + a.Role
	case Drain:
		text = fmt.Sprintf("localsnap chunkserver drain %s", quote.Argument(a.IDs[0]))
	case Keep:
		text = fmt.Sprintf("localsnap chunkserver drain --cancel %s", quote.Argument(a.IDs[0]))
	case Remove:
		switch {
		case a.Role == "server":
			text = fmt.Sprintf("localsnap cluster remove-dead %s", quote.Argument(a.IDs[0]))
		case a.GivesUp:
			text = fmt.Sprintf("localsnap chunkserver remove %s --lost", quote.Argument(a.IDs[0]))
		default:
			text = fmt.Sprintf("localsnap chunkserver remove %s", quote.Argument(a.IDs[0]))
		}
	case AcceptLoss, Recreate:
		text = fmt.Sprintf("localsnap copyset %s %s", a.Do, strings.Join(a.IDs, " "))
	case Free:
		text = "delete unneeded snapshots and volumes: localsnap snapshot list --all"
	}
	text = cmp.Or(a.Command, text)
	if len(a.On) > 0 {
		return "on " + strings.Join(a.On, ", ") + ": " + text
	}
	return text
}

// inWords joins actions into one line, with conditional actions in parentheses.
func inWords(actions []Action) string {
	var b strings.Builder
	var in Case
	for i, a := range actions {
		switch {
		case a.If != in:
			if in != "" {
				b.WriteString(")")
			}
			fmt.Fprintf(&b, "   (%s: ", map[Case]string{Lost: "if it is permanently lost", Replaced: "to replace it"}[a.If])
		case a.Or:
			b.WriteString("; or ")
		case i > 0:
			b.WriteString("; ")
		}
		in = a.If
		b.WriteString(a.String())
	}
	if in != "" {
		b.WriteString(")")
	}
	return b.String()
}

// free returns the action that frees space.
func free() Action { return Action{Do: Free} }

// hand returns a manual action.
func hand(hint string, on ...string) Action { return Action{Do: Mend, Hint: hint, On: on} }

func wait(hint string) Action { return Action{Do: Wait, Hint: hint} }

// add returns an action that starts another chunkserver.
func add(hint string) Action { return Action{Do: Add, Role: "chunkserver", Hint: hint} }

// in makes a conditional on c.
func (a Action) in(c Case) Action {
	a.If = c
	return a
}

// or marks a as an alternative to the previous action.
func (a Action) or() Action {
	a.Or = true
	return a
}

// to returns an action on chunkservers. Actions other than API calls name their machines.
func to(do Verb, chunkservers ...client.Chunkserver) Action {
	a := Action{Do: do, Role: "chunkserver"}
	for _, c := range chunkservers {
		a.IDs = append(a.IDs, fmt.Sprint(c.ID))
		if do != Drain && do != Keep && do != Remove {
			a.On = append(a.On, machine(c.Address))
		}
	}
	return a
}

// handAt returns a manual action on the machine of c.
func handAt(c client.Chunkserver, hint string) Action {
	a := to(Mend, c)
	a.Hint = hint
	return a
}

// toServer returns an action on a metadata server.
func toServer(do Verb, s client.Server) Action {
	a := Action{Do: do, Role: "server", IDs: []string{s.ID}}
	if do != Remove {
		a.On = []string{machine(s.Address)}
	}
	return a
}

// machine returns the host part of address.
func machine(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}
