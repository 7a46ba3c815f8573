package doctor

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// NoLeader is the Refusal of a cluster whose servers have reported that they have no leader.
type NoLeader struct{ client.QuorumReply }

func (*NoLeader) Error() string { return noLeader }

// Finding returns the diagnosis at the time of the reply.
func (n *NoLeader) Finding(now time.Time) Finding { return Judge(&Evidence{Now: now, Refusal: n})[0] }

const (
	noLeader = "the cluster has no leader"

	// withoutQuorum is the effect of servers that are down. A write needs two replicas, and the leader to drop a third.
	withoutQuorum = "no volume can be created, opened or deleted, and writes to open volumes wait if those machines have drives"
)

// checkLeader explains why the leader could not be queried.
func checkLeader(e *examination) {
	if e.Refusal == nil {
		return
	}
	if missing, ok := errors.AsType[*NoLeader](e.Refusal); ok {
		f := e.lostLeader(missing.QuorumReply)
		if wrong, _ := wrongClocks(missing.QuorumReply); e.clockRejects && len(wrong) == 0 {
			f.What = "the server that has replied knows no leader"
			f.Why = "A server with a wrong clock cannot reach the others. Unless a majority of them has the right time, no volume can be created, opened or deleted."
			f.Actions = steps(wait("correct the clocks, and check again", "localsnap doctor"))
		}
		f.Key, f.Severity, f.Title = key("leader", ""), Problem, noLeader
		e.add(f)
		return
	}
	if e.clockRejects { // checkClocks has named the cause
		return
	}
	if client.IsSuspended(e.Refusal) {
		e.add(Finding{
			Key: key("leader", ""), Severity: Problem, What: "the cluster replies, but your token is suspended since a restore of the metadata",
			Why: "Only this machine was checked.", Actions: acceptRestore,
		})
		return
	}
	if e.Member != "" {
		e.add(Finding{
			Key: key("leader", ""), Severity: Note, What: "the cluster replies, but " + e.Member + " may not check its health",
			Why:     "Only an administrator may, so only this machine was checked.",
			Actions: steps(run("see the health of the pools, and your quota", "localsnap status")),
		})
		return
	}
	if e.balancerReachesNoServer() {
		e.add(Finding{
			Key: key("leader", ""), Severity: Problem, What: "the load balancer replies, but reaches no metadata server",
			Why: "Either the servers are down, or the balancer's settings do not fit them.",
			Actions: steps(run("check the servers, on one of their machines", "localsnap doctor"),
				hand("if they are healthy, check the balancer's log, and its settings for the CA, the cluster's ID and the servers: see docs/install/balancer.md")),
		})
		return
	}
	if reason, denied := e.denial(); denied {
		e.add(Finding{
			Key: key("leader", ""), Severity: Problem, What: "the cluster denied the status request: " + reason, Why: "Only this machine was checked.",
			Actions: steps(hand("authenticate with --tls or --token-file"), hand("run as root on a server machine with --socket /var/lib/localsnap/server/admin.sock").or()),
		})
		return
	}
	checkUnanswered(e)
}

// balancerReachesNoServer reports whether the refusal is the reply that the shipped files give in place of a server's.
func (e *examination) balancerReachesNoServer() bool {
	answer, answered := errors.AsType[*client.Error](e.Refusal)
	return answered && answer.Code == client.Stopped && strings.HasPrefix(answer.Detail, "the load balancer got no reply")
}

// denial returns the reason why a server has denied access, if one has.
func (e *examination) denial() (reason string, denied bool) {
	answer, answered := errors.AsType[*client.Error](e.Refusal)
	refused := answered && answer.Code != client.Stopped
	if refused && answer.Detail != "" { // clearer than the API's fixed Message
		return answer.Detail, true
	}
	return e.Refusal.Error(), refused || slices.ContainsFunc(e.Asked, func(s Asked) bool { return s.Refused })
}

// lostLeader returns the texts and steps for one server's report that it has no leader.
func (e *examination) lostLeader(q client.QuorumReply) Finding {
	if q.Server == "" {
		return Finding{
			What: noLeader, Why: "Requests wait until the metadata servers have elected one, and writes may wait too.",
			Actions: steps(run("ask an administrator, who can see the cause", "localsnap doctor")),
		}
	}
	wrong, unexplained := wrongClocks(q)
	var silent, exits []string
	var start []Action
	for _, s := range unexplained {
		silent = append(silent, fmt.Sprintf("%s (%s) since %s", s.ID, machine(s.Address), e.ago(s.Silent)))
		start = append(start, serverInstall(q, s.ID, s.Address).start()...)
		if s.Fault != "" {
			exits = append(exits, fmt.Sprintf(" Server %s has exited with this error: %s.", s.ID, s.Fault))
		}
	}
	if len(wrong) > 0 {
		f := rejectedByClocks(q, wrong)
		if len(silent) > 0 {
			f.Why += fmt.Sprintf(" Server %s has also not reached %s.%s", q.Server, english.WordSeries(silent, "and"), strings.Join(exits, ""))
			f.Actions = append(f.Actions, start...)
		}
		return f
	}
	if f, found := e.damagedQuorum(q); found {
		return f
	}
	own := serverInstall(q, q.Server, q.Address)
	if !q.Isolated {
		return Finding{
			What: fmt.Sprintf("%s since %s, although server %s reaches a majority of the servers", noLeader, e.ago(q.Leaderless), q.Server),
			Why:  "Elections fail if the system disks are very slow, or the network loses many packets. Meanwhile no volume can be created, opened or deleted." + strings.Join(exits, ""),
			Actions: append(start, own.run("check the system disk", "iostat -x 1"),
				own.logs("check the connections between the servers (API port + 10)")),
		}
	}
	return Finding{
		What: fmt.Sprintf("%s: server %s has not reached %s", noLeader, q.Server, english.WordSeries(silent, "and")),
		Why: fmt.Sprintf("Either those servers are down, or %s is cut off itself and they continue without it. If they are down, %s.%s",
			q.Server, withoutQuorum, strings.Join(exits, "")),
		Actions: slices.Concat(start, steps(own.hand("if they are running, check this machine's cable and firewall")), restoreLostQuorum(q)),
	}
}

// A wrongClock is a server whose clock is so far off that it rejects the certificates of the others.
type wrongClock struct {
	id, address string
	fault       string // such as "is 5 years behind"
}

// wrongClocks returns the servers with such a clock, which may include the one that has replied. It also returns
// the unreachable servers that no clock explains.
func wrongClocks(q client.QuorumReply) (wrong []wrongClock, unexplained []client.UnreachableServer) {
	var own *wrongClock
	ownTime := time.UnixMicro(int64(q.Time))
	for _, s := range q.Unreachable {
		var read Asked
		if c := s.Clock; c != nil {
			read = Asked{Ahead: time.Duration(c.Offset) * time.Microsecond, ValidFrom: time.UnixMicro(int64(c.ValidFrom)), ValidUntil: time.UnixMicro(int64(c.ValidUntil))}
		}
		switch itsTime := ownTime.Add(read.Ahead); {
		case read.onlyValidAt(ownTime, itsTime):
			wrong = append(wrong, wrongClock{s.ID, s.Address, "is " + aheadOrBehind(read.Ahead)})
		case read.onlyValidAt(itsTime, ownTime):
			own = &wrongClock{q.Server, q.Address, "is " + aheadOrBehind(-read.Ahead)}
		case read.bothEarly(ownTime):
			wrong = append(wrong, wrongClock{s.ID, s.Address, "shows " + clockText(itsTime)})
			own = &wrongClock{q.Server, q.Address, "shows " + clockText(ownTime)}
		default:
			unexplained = append(unexplained, s)
		}
	}
	if own != nil {
		wrong = append(wrong, *own)
	}
	return wrong, unexplained
}

// rejectedByClocks returns the texts and steps for a cluster that has no leader because of wrong clocks.
func rejectedByClocks(q client.QuorumReply, wrong []wrongClock) Finding {
	f := Finding{Why: "A server with a wrong clock runs, but rejects the certificates of the others. Until a majority of the servers can connect, " + withoutQuorum + "."}
	var clocks []string
	for _, w := range wrong {
		clocks = append(clocks, fmt.Sprintf("the clock of %s (%s) %s", w.id, machine(w.address), w.fault))
		f.Actions = append(f.Actions, setClock(serverInstall(q, w.id, w.address))...)
	}
	f.What = noLeader + ": " + english.WordSeries(clocks, "and")
	return f
}

// serverInstall returns the install of a server, which is presumably like that of the one that has replied.
func serverInstall(q client.QuorumReply, id, address string) install {
	at := install{manager: separate, name: id, host: machine(address), role: "server", ids: []string{id}}
	switch {
	case podHost.MatchString(at.host):
		at.manager = kubernetes
	case q.ByHand:
		at.manager, at.mayBeSeparate = byHand, true
	case q.OnNode:
		at.manager = systemd
	default:
		at.name = at.host // the ID of a separate server does not name its machine
	}
	return at
}

// ago returns the time that many microseconds before the evidence, in the format of messages.
func (e *examination) ago(age uint64) string {
	return e.Now.Add(-micros(age)).UTC().Format("Jan 2 15:04:05 UTC")
}

// checkUnanswered reports a cluster from which neither the leader nor the servers' own view has arrived.
func checkUnanswered(e *examination) {
	if e.NoCluster != nil {
		if !slices.ContainsFunc(e.Roles, func(r Role) bool { return r.Dev != "" && r.Err != nil }) { // reported by checkRoles
			e.add(Finding{
				Key: key("leader", ""), Severity: Problem, Title: "no cluster was found", What: e.NoCluster.Error(),
				Why: "Only this machine was checked.", Actions: steps(hand("name the cluster's servers with --servers")),
			})
		}
		return
	}
	explained, answered := false, false
	for _, s := range e.Asked {
		switch {
		case e.ended(s.Address), e.devStopped(s.Address): // reported by checkCertificates or checkRoles
			explained = true
		case slices.ContainsFunc(e.Damaged, func(d client.ServerDamage) bool { return d.Address == s.Address }): // reported by checkLocalDamage
			explained = true
		case s.Err == nil:
			answered = true
		default:
			e.add(Finding{
				Key: key("unreachable-server", s.Address), Severity: Problem, What: fmt.Sprintf("server %s is unreachable: %s", s.Address, short(s.Err)),
				Why: "Creating, opening and deleting volumes requires a quorum of servers.", Actions: append(e.startUnlisted(s.Address), hand("correct --servers").or()),
			})
		}
	}
	if explained {
		return
	}
	if e.SilentLeader != "" {
		e.add(silentLeader(e.SilentLeader))
		return
	}
	f := Finding{
		Key: key("leader", ""), Severity: Problem, What: noLeader, Why: "While a majority of the servers is down, " + withoutQuorum + ".",
		Actions: steps(hand("start the unreachable servers"), e.here("server").logs("if all are running, check their Raft connections (API port + 10)")),
	}
	if !answered {
		f.What = "no metadata server responds"
		f.Why = "Either the servers are down, or this machine is cut off from them. If they are down, " + withoutQuorum + "."
		f.Actions = steps(hand("start the unreachable servers"), hand("if they are running, check this machine's cable and firewall"))
		if len(e.Roles) == 0 && !e.OnNode {
			f.Actions = append(f.Actions, run("if a server does not start, find the cause on its machine", "localsnap doctor"))
		}
		if e.OnNode {
			f.Actions = append(f.Actions, run("only if the files of all servers are permanently lost, restore a backup of the metadata", "localsnap node restore BACKUP"))
		}
	}
	e.add(f)
}

// silentLeader returns the finding for a leader that reaches the other servers, but accepts no requests at its address.
func silentLeader(address string) Finding {
	return Finding{
		Key: key("leader", ""), Severity: Problem, What: fmt.Sprintf("the leader does not respond at %s, although a server follows it", address),
		Why:     "Its machine may have another address now, a firewall may block the port, or its system disk may hang. Meanwhile no volume can be created, opened or deleted.",
		Actions: steps(run("on the leader's machine", "localsnap doctor"), hand("if its address has changed: follow docs/operate/scaling.md")),
	}
}

// startUnlisted returns the steps that start a server, while no leader can tell how it is installed.
func (e *examination) startUnlisted(address string) []Action {
	at := e.atAddress(address, "server")
	if at.manager != separate || len(e.Roles) > 0 { // this machine is presumably like that one
		return at.start()
	}
	node := at
	node.manager = systemd
	ofRole := at.start()[0].or()
	ofRole.Hint = "with separate roles"
	return steps(node.start()[0], ofRole)
}

// short returns the innermost part of err's message, which omits the address.
func short(err error) string {
	parts := strings.Split(err.Error(), ": ")
	return parts[len(parts)-1]
}

// DownTitles returns the titles of the findings that report a metadata server, or its node, as down.
func DownTitles(server string) []string {
	return []string{
		serverKey(client.Server{ID: server}) + " is down", nodeKey(client.Node{Name: server}) + " is down",
		damageTitle(&client.ServerDamage{Server: server}), damageTitle(&client.ServerDamage{Server: server, Stalled: true}),
		damageTitle(&client.ServerDamage{Server: server, Entry: 1}),
	}
}
