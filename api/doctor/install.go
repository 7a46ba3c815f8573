package doctor

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// The checks advise in terms of separate roles. This file rewrites their actions for machines that
// run localsnap node.

// The values of client.Node.Manager.
const (
	systemd    = "systemd"
	kubernetes = "kubernetes"
)

// An install is how a machine runs localsnap node.
type install struct {
	manager string // empty if the operator has started the process
	name    string // of the machine
	host    string
}

func installOf(n client.Node) install { return install{n.Manager, n.Name, machine(n.Address)} }

// podHost matches the DNS name of a storage pod, and captures the pod and its namespace.
var podHost = regexp.MustCompile(`^([a-z0-9-]+)\.localsnap-storage\.([a-z0-9-]+)\.svc`)

// kubectl returns a command on the machine's storage pod.
func (i install) kubectl(verb string) string {
	if m := podHost.FindStringSubmatch(i.host); m != nil {
		return fmt.Sprintf("kubectl -n %s %s %s", m[2], verb, m[1])
	}
	return "kubectl " + verb + " POD"
}

// choose returns the text that suits the install.
func (i install) choose(withSystemd, inKubernetes, byHand string) string {
	return cmp.Or(map[string]string{systemd: withSystemd, kubernetes: inKubernetes}[i.manager], byHand)
}

func (i install) logs() string {
	return i.choose("journalctl -u localsnap-node", i.kubectl("logs"), "see the node's log")
}

// do returns an action on the machine.
func (i install) do(verb Verb, command string) Action {
	a := Action{Do: verb, Command: command}
	if i.name != "" && !strings.HasPrefix(command, "kubectl") {
		a.On = []string{i.name}
	}
	return a
}

// adapt rewrites actions for the machines that they concern.
func (e *Evidence) adapt(actions []Action) (adapted []Action) {
	for _, a := range actions {
		for _, b := range e.rewrite(a) {
			if b.Command == "" || !slices.ContainsFunc(adapted, func(c Action) bool { return c.String() == b.String() }) {
				adapted = append(adapted, b)
			}
		}
	}
	return adapted
}

// rewrite returns a, or one action for each of its machines if any of them is a node.
func (e *Evidence) rewrite(a Action) (each []Action) {
	if len(a.On) < 2 || len(a.IDs) != len(a.On) {
		return []Action{e.rewriteOne(a)}
	}
	for i := range a.On {
		one := a
		one.IDs, one.On, one.Or = a.IDs[i:i+1], a.On[i:i+1], a.Or && i == 0
		each = append(each, e.rewriteOne(one))
	}
	if !slices.ContainsFunc(each, func(a Action) bool { return a.Command != "" }) {
		return []Action{a}
	}
	return each
}

// target returns the node and drive that an action concerns, as far as they are known. at is how that
// machine or, for an action on any machine, the cluster is installed. ok is false for separate roles.
func (e *Evidence) target(a Action) (at install, n client.Node, d client.Drive, ok bool) {
	switch {
	case len(a.IDs) == 1 && a.Role == "chunkserver":
		id, _ := strconv.ParseUint(a.IDs[0], 10, 64) // 0 matches no drive
		n, d, ok = e.driveOf(id)
	case len(a.IDs) == 1:
		n, ok = e.findNode(func(n client.Node) bool { return n.Server == a.IDs[0] })
	case len(a.On) == 1:
		n, ok = e.findNode(func(n client.Node) bool { return machine(n.Address) == a.On[0] })
	default:
		some, isNode := e.findNode(func(client.Node) bool { return true })
		if isNode && (a.Role == "" || a.Do == Add || e.OnNode) {
			return install{manager: some.Manager}, n, d, true
		}
	}
	if ok || len(e.Nodes.Nodes) > 0 {
		return installOf(n), n, d, ok
	}
	host := strings.Join(a.On, "") // the leader has not replied
	if podHost.MatchString(host) {
		return install{kubernetes, host, host}, n, d, true
	}
	return install{systemd, host, host}, n, d, e.OnNode && len(a.IDs) == 0
}

var (
	roleLogs     = regexp.MustCompile(`journalctl -u (?:localsnap-server|localsnap-chunkserver|'localsnap-\*')( -g)?`)
	driveWording = strings.NewReplacer("start another chunkserver", "add a drive", "start a chunkserver", "add a drive", "add a chunkserver", "add a drive",
		"start chunkservers", "add drives", "start more", "add drives", ": localsnap chunkserver serve --help", "", ": localsnap chunkserver list", "")
)

// rewriteOne rewrites an action on at most one machine.
func (e *Evidence) rewriteOne(a Action) Action {
	at, n, d, ok := e.target(a)
	if !ok || a.Command != "" {
		return a
	}
	var b Action
	switch {
	case a.Do == Start && n.Up && d.Name != "":
		b = revive(n, d)
	case a.Do == Start && n.Up:
		b = at.do(Mend, "the node retries by itself: "+at.logs())
	case a.Do == Start:
		b = at.do(Start, at.choose("systemctl start localsnap-node; "+at.logs(), at.kubectl("describe pod"), "start its node process"))
	case a.Do == Restart:
		b = at.do(Restart, at.choose("systemctl restart localsnap-node", at.kubectl("delete pod"), "restart its node process"))
	case a.Do == Stop && d.Name == "":
		b = at.do(Stop, at.choose("systemctl disable --now localsnap-node", "exclude it from the chart's nodes", "stop its node process"))
	case d.Name != "" && (a.Do == Drain || a.Do == Stop || a.Do == Remove && !a.GivesUp):
		b.Command = fmt.Sprintf("localsnap drive remove %s", quote.Argument(d.Name))
	case a.Do == Keep && d.State == client.DriveRemoving:
		b.Command = fmt.Sprintf("localsnap drive remove %s --cancel", quote.Argument(d.Name))
	case a.Do == Add && at.manager == kubernetes:
		b.Command = driveWording.Replace(a.Hint) + ` (see "Add and remove nodes" in docs/install/kubernetes.md)`
	case a.Do == Add:
		b.Command = driveWording.Replace(a.Hint) + " (on a node: localsnap drive add DEVICE)"
	case a.Do == Mend:
		b = at.do(Mend, at.reword(a.Hint, d))
		if b.Command == a.Hint && n.Name == "" {
			return a
		}
	default:
		return a
	}
	a.Command, a.On = b.Command, b.On
	return a
}

// reword puts the node's log and the drive's device into a hint.
func (i install) reword(hint string, d client.Drive) string {
	if d.Device != "" {
		check := "smartctl -a " + quote.Argument(d.Device)
		if i.manager == kubernetes && strings.HasPrefix(hint, "journalctl") { // only this part runs on the machine
			check = "on " + i.name + ": " + check
		}
		hint = strings.Replace(hint, "smartctl -a on its disk", check, 1)
	}
	return roleLogs.ReplaceAllStringFunc(hint, func(command string) string {
		if strings.HasSuffix(command, " -g") {
			return i.logs() + i.choose(" -g", " | grep -E", ", at")
		}
		return i.logs()
	})
}
