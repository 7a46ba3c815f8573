package doctor

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// The checks get their steps from this file, which words each for the way that its machine is installed.

// The ways to run the roles. The first three are the values of client.Node.Manager.
const (
	byHand     = ""
	systemd    = "systemd"
	kubernetes = "kubernetes"
	separate   = "separate" // each role has its own systemd unit
)

const nodesInKubernetes = `see "Add and remove nodes" in docs/install/kubernetes.md`

// An install is how and where a role runs.
type install struct {
	manager string
	name    string // of the machine; empty for this or any machine
	host    string
	role    string   // as in Action
	ids     []string // as in Action
	device  string   // of a drive, if known

	mayBeSeparate bool // it runs by hand, and perhaps not in a node
	mustRejoin    bool // a restore has dropped its node's server, which must not start on its old files
}

func installOf(n client.Node) install {
	at := install{manager: n.Manager, name: n.Name, host: machine(n.Address), role: "node"}
	at.mustRejoin = n.DroppedServer != "" && n.Reports && n.Manager == systemd
	return at
}

// at returns the install of a chunkserver.
func (e *examination) at(c client.Chunkserver) install {
	at := e.unreported(c.Address)
	if n, d, ok := e.driveOf(c.ID); ok {
		at = installOf(n)
		at.device = d.Device
	}
	at.role, at.ids = "chunkserver", []string{fmt.Sprint(c.ID)}
	return at
}

// atServer returns the install of a metadata server.
func (e *examination) atServer(s client.Server) install {
	at := e.unreported(s.Address)
	if n, ok := e.findNode(func(n client.Node) bool { return (n.Reports || joining(n)) && n.Server == s.ID }); ok {
		at = installOf(n)
	}
	at.role, at.ids = "server", []string{s.ID}
	return at
}

// unreported returns the install of a role that no node has reported. A machine that has joined with a token runs
// a node, which has not reached the leader yet. Any other one presumably runs separate roles, and does so by hand if all
// nodes do.
func (e *examination) unreported(address string) install {
	host := machine(address)
	m := e.enrolled(address)
	switch {
	case m == nil && e.runsByHand():
		return install{manager: byHand, name: host, mayBeSeparate: true}
	case m == nil:
		return install{manager: separate, name: host}
	case podHost.MatchString(host):
		return install{manager: kubernetes, name: m.Name, host: host}
	}
	return install{manager: systemd, name: m.Name, host: host}
}

// runsByHand reports whether the cluster has nodes, and no service manager runs any of them.
func (e *examination) runsByHand() bool {
	_, reports := e.findNode(func(n client.Node) bool { return n.Reports })
	_, managed := e.findNode(func(n client.Node) bool { return n.Manager != byHand })
	return reports && !managed
}

// atAddress returns the install of a role that the leader does not list.
func (e *examination) atAddress(address, role string) install {
	host := machine(address)
	if n, ok := e.findNode(func(n client.Node) bool { return n.Reports && machine(n.Address) == host }); ok {
		return installOf(n)
	}
	at := install{manager: separate, name: host, host: host, role: role}
	switch {
	case podHost.MatchString(host):
		at.manager = kubernetes
	case e.OnNode && len(e.Nodes.Nodes) == 0:
		at.manager = systemd
	}
	return at
}

// here returns the install of a role on this machine.
func (e *examination) here(role string) install {
	if !e.OnNode {
		return install{manager: separate, role: role}
	}
	if len(e.Nodes.Nodes) == 0 {
		return install{manager: systemd, role: role}
	}
	return e.anywhere(role)
}

// anywhere returns the install of the cluster's machines in general.
func (e *examination) anywhere(role string) install {
	if n, ok := e.findNode(func(n client.Node) bool { return n.Reports }); ok {
		return install{manager: n.Manager, role: role}
	}
	return install{manager: separate, role: role}
}

// podHost matches the DNS name of a storage pod, and captures the pod and its namespace.
var podHost = regexp.MustCompile(`^([a-z0-9-]+)\.localsnap-storage\.([a-z0-9-]+)\.svc`)

// kubectl returns a step on the machine's storage pod, which runs wherever kubectl does.
func (i install) kubectl(do Verb, hint, verb string) Action {
	command := "kubectl " + verb + " POD"
	if m := podHost.FindStringSubmatch(i.host); m != nil {
		command = fmt.Sprintf("kubectl -n %s %s %s", m[2], verb, m[1])
	}
	i.name = ""
	return i.step(do, hint, command)
}

// step returns a step on the machine.
func (i install) step(do Verb, hint, command string) Action {
	a := Action{Do: do, Role: i.role, IDs: i.ids, Hint: hint, Command: command}
	if i.manager != separate && (do == Start || do == Restart || do == Stop) {
		a.Role = "node" // the process that runs all roles
	}
	if i.name != "" {
		a.On = []string{i.name}
	}
	return a
}

func (i install) run(hint, command string) Action { return i.step(Mend, hint, command) }

func (i install) hand(hint string) Action { return i.step(Mend, hint, "") }

func (i install) unit() string {
	if i.manager == separate {
		return "localsnap-" + i.role
	}
	return "localsnap-node"
}

// process names what the operator has started by hand.
func (i install) process() string {
	if i.mayBeSeparate {
		return "its process"
	}
	return "its node process"
}

// logs returns the step that reads the log.
func (i install) logs(hint string) Action {
	switch i.manager {
	case kubernetes:
		return i.kubectl(Mend, hint, "logs")
	case byHand:
		if i.mayBeSeparate {
			return i.hand(hint + ", in its log")
		}
		return i.hand(hint + ", in the node's log")
	}
	return i.run(hint, "journalctl -u "+i.unit())
}

// search returns the step that finds a regular expression in the log.
func (i install) search(hint, pattern string) Action {
	a := i.logs(hint)
	switch i.manager {
	case kubernetes:
		a.Command += " | grep -E " + quote.Argument(pattern)
	case byHand:
		a.Hint += ", at " + quote.Argument(pattern)
	default:
		a.Command += " -g " + quote.Argument(pattern)
	}
	return a
}

// start returns the steps that start the process.
func (i install) start() []Action {
	switch i.manager {
	case kubernetes:
		return steps(i.kubectl(Start, "find why its pod does not run", "describe pod"))
	case byHand:
		return steps(i.step(Start, "start "+i.process(), ""))
	}
	if i.mustRejoin {
		return steps(i.step(Start, "", nodeRejoin))
	}
	start := i.step(Start, "", "systemctl start "+i.unit())
	i.role, i.ids = start.Role, nil
	return steps(start, i.logs("find why it stopped"))
}

func (i install) restart() Action {
	switch i.manager {
	case kubernetes:
		return i.kubectl(Restart, "", "delete pod")
	case byHand:
		return i.step(Restart, "restart "+i.process(), "")
	}
	return i.step(Restart, "", "systemctl restart "+i.unit())
}

// stop returns the step that stops the process permanently.
func (i install) stop() Action {
	switch i.manager {
	case kubernetes:
		return i.step(Stop, "exclude it from the chart's nodes", "")
	case byHand:
		return i.step(Stop, "stop "+i.process(), "")
	}
	return i.step(Stop, "", "systemctl disable --now "+i.unit())
}

// smart returns the step that reads the drive's own diagnosis.
func (i install) smart() Action {
	if i.device == "" {
		return i.run("check the drive", "smartctl -a DEVICE")
	}
	return i.run("check the drive", "smartctl -a "+quote.Argument(i.device))
}

// addDrive returns the step that adds storage. detail continues the hint, and may be empty.
func (e *examination) addDrive(detail string) Action {
	a := Action{Do: Add, Role: "chunkserver"}
	switch e.anywhere("").manager {
	case separate:
		a.Hint, a.Command = strings.TrimSpace("start another chunkserver "+detail), e.serveHelp()
	case kubernetes:
		a.Hint = strings.TrimSpace("add a drive "+detail) + "; " + nodesInKubernetes
	default:
		a.Hint, a.Command = strings.TrimSpace("add a drive "+detail), "localsnap drive add DEVICE"
	}
	return a
}

// serveHelp returns the command that lists the flags of the processes that run the drives.
func (e *examination) serveHelp() string {
	if e.anywhere("").manager == separate {
		return "localsnap chunkserver serve --help"
	}
	return "localsnap node serve --help"
}

// revive returns the step that brings back a drive of a node that is up.
func revive(n client.Node, d client.Drive) Action {
	at := installOf(n)
	if stoppedByJournal(d) {
		return journalGroup{*d.Journal, n, []client.Drive{d}}.revive()
	}
	if d.State == client.DriveMissing {
		return at.hand("connect the drive, or mount it at " + quote.Argument(d.Dir) + "; the node then starts it")
	}
	return at.logs("the node retries by itself; find why the drive fails")
}

// replaceDrive returns the step that puts another drive in the place of d.
func replaceDrive(n client.Node, d client.Drive) Action {
	at := installOf(n)
	if at.manager == kubernetes {
		return at.hand("replace the drive; " + nodesInKubernetes)
	}
	return at.run("", fmt.Sprintf("localsnap drive replace %s DEVICE", quote.Argument(d.Name)))
}

func removeDrive(d client.Drive) Action {
	return run("", fmt.Sprintf("localsnap drive remove %s", quote.Argument(d.Name)))
}

// remove returns the steps that remove a chunkserver without replicas.
func (e *examination) remove(c client.Chunkserver) []Action {
	remove := call(Remove, c)
	if _, d, ok := e.driveOf(c.ID); ok {
		remove.Command = removeDrive(d).Command
	} else if c.Connected {
		return steps(e.at(c).stop(), remove)
	}
	return steps(remove)
}

// keep returns the step that cancels the drain of a chunkserver.
func (e *examination) keep(c client.Chunkserver) Action {
	keep := call(Keep, c)
	if d := e.drives[c.ID].drive; d.State == client.DriveRemoving {
		keep.Command = cancelRemoval(d).Command
	}
	return keep
}

func cancelRemoval(d client.Drive) Action {
	return run("", fmt.Sprintf("localsnap drive remove %s --cancel", quote.Argument(d.Name)))
}

// start returns the steps that bring disconnected chunkservers back.
func (e *examination) start(away ...client.Chunkserver) (do []Action) {
	runs := make(map[string]bool)     // by address
	rejected := make(map[string]bool) // with its own directory
	for _, s := range e.Fleet.Strangers {
		runs[s.Address], rejected[s.Address] = true, s.Newer
	}
	for _, c := range e.Fleet.Chunkservers {
		runs[c.Address] = runs[c.Address] || c.Connected
	}
	for _, c := range away {
		n, d, _ := e.driveOf(c.ID)
		switch {
		case rejected[c.Address]:
			do = append(do, wait("resolve the finding about its rejection", ""))
		case runs[c.Address]:
			do = append(do, e.at(c).hand("restart it with its original directory: it is running with a different one"))
		case e.ended(c.Address):
			do = append(do, e.at(c).run("renew its certificate", "localsnap cert node --help"))
		case n.Up:
			do = append(do, revive(n, d))
		default:
			do = append(do, e.at(c).start()...)
		}
	}
	return do
}

// startServer returns the steps that bring a disconnected metadata server back.
func (e *examination) startServer(s client.Server) []Action {
	at := e.atServer(s)
	if slices.ContainsFunc(e.Nodes.Nodes, func(n client.Node) bool { return n.Reports && n.Up && n.Server == s.ID }) {
		return steps(at.logs("the node retries by itself; find why the server fails"))
	}
	return at.start()
}

// replace returns the steps that replace a chunkserver with a suspect drive. Chunkservers
// are replaced one at a time, so that replicas do not move to one that is also leaving.
func (e *examination) replace(c client.Chunkserver) (do []Action) {
	if c.Draining {
		return nil // already being replaced; its removal is advised once it is empty
	}
	for _, o := range e.Fleet.Chunkservers {
		forgetful := o.ForgetfulDrive || o.Forgetful && !o.ForgetfulJournal
		stillDraining := o.Draining && o.Copysets > 0
		comesFirst := forgetful && o.ID < c.ID
		if stillDraining || comesFirst {
			return steps(wait("first replace "+e.brief(o), "").in(Replaced))
		}
	}
	if n, d, ok := e.driveOf(c.ID); ok {
		return steps(replaceDrive(n, d).in(Replaced))
	}
	if e.needed(c) {
		do = append(do, e.addDrive("").in(Replaced))
	}
	return append(do, call(Drain, c).in(Replaced))
}

// suspect returns the steps for a drive that misbehaves: first, a check of the drive, and its replacement.
func (e *examination) suspect(c client.Chunkserver, first ...Action) []Action {
	return slices.Concat(first, steps(e.at(c).smart()), e.replace(c))
}
