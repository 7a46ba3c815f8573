package doctor

import (
	"fmt"
	"net"
	"slices"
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
	Stop    Verb = "stop"    // stop roles, permanently unless a later step starts them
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
	Alone    Case = "alone"    // the cluster has no other intact metadata server
	Unfixed  Case = "unfixed"  // no version fixes the bug that has stopped the servers
	Gone     Case = "gone"     // the machines of the unreachable servers are off, and will not return

	Written   Case = "written"   // clients have written since an earlier restore of the metadata
	Unwritten Case = "unwritten" // they have not
)

func (c Case) text() string {
	switch c {
	case Lost:
		return "if it is permanently lost"
	case Unfixed:
		return "if you cannot wait for such a version"
	case Gone:
		return "only if those machines are off and will not return"
	case Written:
		return "to keep the writes since the earlier restore"
	case Unwritten:
		return "to keep the writes of the returned drives"
	case Alone:
		return "if the cluster has no other intact server"
	}
	return "to replace it"
}

// Action is one step of a finding's advice. The steps are performed in order. A step
// with If set applies only in that case.
type Action struct {
	Do   Verb
	Role string   `json:",omitempty"` // server, chunkserver, gateway or node
	IDs  []string `json:",omitempty"` // API IDs of the affected roles
	On   []string `json:",omitempty"` // machines to run it on; empty means this or any machine
	If   Case     `json:",omitempty"`
	Or   bool     `json:",omitempty"` // this is an alternative to the previous action
	Hint string   `json:",omitempty"` // the purpose of Command, or a step that has no command

	// Command is a shell command, in which words in capitals are placeholders.
	Command string `json:",omitempty"`

	// GivesUp is set if the action discards data that only this role holds.
	GivesUp bool `json:",omitempty"`
}

// String returns the action's machines, its hint and its command.
func (a Action) String() string {
	var parts []string
	if len(a.On) > 0 {
		parts = append(parts, "on "+strings.Join(a.On, ", "))
	}
	if a.Hint != "" {
		parts = append(parts, a.Hint)
	}
	if command := a.command(); command != "" {
		parts = append(parts, command)
	}
	return strings.Join(parts, ": ")
}

// command returns Command, or else the command that the verb means for a separate role.
func (a Action) command() string {
	if a.Command != "" || a.Role == "node" {
		return a.Command
	}
	switch a.Do {
	case Start, Restart:
		return fmt.Sprintf("systemctl %s localsnap-%s", a.Do, a.Role)
	case Stop:
		return "systemctl disable --now localsnap-" + a.Role
	case Drain:
		return fmt.Sprintf("localsnap chunkserver drain %s", arguments(a.IDs))
	case Keep:
		return fmt.Sprintf("localsnap chunkserver drain --cancel %s", arguments(a.IDs))
	case Remove:
		switch {
		case a.Role == "server":
			return fmt.Sprintf("localsnap cluster remove-dead %s", arguments(a.IDs))
		case a.GivesUp:
			return fmt.Sprintf("localsnap chunkserver remove %s --lost", arguments(a.IDs))
		}
		return fmt.Sprintf("localsnap chunkserver remove %s", arguments(a.IDs))
	case AcceptLoss, Recreate:
		return fmt.Sprintf("localsnap copyset %s %s", a.Do, arguments(a.IDs))
	case Free:
		return "localsnap snapshot list --all"
	}
	return ""
}

// arguments returns IDs as operands of a shell command.
func arguments(ids []string) string {
	var quoted []string
	for _, id := range ids {
		quoted = append(quoted, quote.Argument(id))
	}
	return strings.Join(quoted, " ")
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
			fmt.Fprintf(&b, "   (%s: ", a.If.text())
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

// distinct returns actions with their commands set, and without repetitions. The drives of one node
// have the same steps.
func distinct(actions []Action) (once []Action) {
	for _, a := range actions {
		a.Command = a.command()
		same := func(b Action) bool {
			return a.String() == b.String() && (a.Role == "node" || slices.Equal(a.IDs, b.IDs))
		}
		if !slices.ContainsFunc(once, same) {
			once = append(once, a)
		}
	}
	return once
}

func steps(actions ...Action) []Action { return actions }

// run returns a step that runs a command on any machine. hint may be empty.
func run(hint, command string) Action { return Action{Do: Mend, Hint: hint, Command: command} }

// hand returns a step that has no command.
func hand(hint string) Action { return Action{Do: Mend, Hint: hint} }

// wait returns a step that waits. The command, if any, shows the progress.
func wait(hint, command string) Action { return Action{Do: Wait, Hint: hint, Command: command} }

// free returns the step that frees space.
func free() Action { return Action{Do: Free, Hint: "delete unneeded snapshots and volumes"} }

// call returns a step that calls the API for chunkservers.
func call(do Verb, chunkservers ...client.Chunkserver) Action {
	a := Action{Do: do, Role: "chunkserver"}
	for _, c := range chunkservers {
		a.IDs = append(a.IDs, fmt.Sprint(c.ID))
	}
	return a
}

// giveUp returns a step that discards the data of chunkservers that are permanently lost.
func giveUp(do Verb, chunkservers ...client.Chunkserver) Action {
	a := call(do, chunkservers...).in(Lost)
	a.GivesUp = true
	return a
}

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

// machine returns the host part of address.
func machine(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}
