package doctor

import (
	"cmp"
	"fmt"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// Thresholds for metadata servers.
const (
	maxBehind  = 5000        // Raft log entries
	maxCatchUp = time.Minute // after which a server that lags is a message

	// joinTime is the time in which a server with an empty directory finds the leader, and joins.
	joinTime = 20 * time.Second
)

func checkServers(e *examination) {
	for _, s := range e.Servers.Servers {
		n, _ := e.findNode(func(n client.Node) bool { return n.Server == s.ID })
		if s.Connected {
			e.sound(serverKey(s), serverKey(s)+" is back")
			checkFollower(e, s, n)
			checkJoin(e, s)
			continue
		}
		e.unknown(key("follower", s.ID))
		e.unknown(key("join", s.ID))
		if s.Stranger != "" {
			e.add(e.displacedServer(s))
			continue
		}
		if damage := e.damageOf(s.ID, s.Address, s.Damage); damage != nil {
			e.add(e.damagedServer(damage, e.atServer(s)))
			continue
		}
		f := Finding{
			Key: serverKey(s), Severity: Problem, Title: serverKey(s) + " is down", What: serverName(s) + " is unreachable from the leader",
			Why: MayFail(e.Servers.MayFail), Actions: append(e.startServer(s), removeServer(s.ID)),
		}
		cause := e.absence(n)
		if s.Fault != "" {
			f.What, f.Why = serverName(s)+" has exited with an error", s.Fault
			f.Actions, cause = steps(e.atServer(s).logs("follow the advice in that error")), ""
		}
		e.add(f).quiet(excuse(n)).absorbedBy(cmp.Or(e.expiry(s.Address), cause))
	}
	checkFormerMembers(e)
	checkDroppedServers(e)
}

// displacedServer returns the finding for a server at whose address another cluster responds.
func (e *examination) displacedServer(s client.Server) Finding {
	at := e.atServer(s)
	return Finding{
		Key: serverKey(s), Severity: Problem, Title: "another cluster has the address of " + serverKey(s),
		What:    fmt.Sprintf("a server of another cluster, %s, responds instead of %s", s.Stranger, serverName(s)),
		Why:     "Its machine was probably rebuilt, and has created a cluster instead of joining this one. Commands and load balancers that reach it act on that other cluster. " + MayFail(e.Servers.MayFail),
		Actions: steps(at.pause(), removeServer(s.ID), at.hand("save any volumes of the other cluster, and then enroll the machine with localsnap node join").in(Lost)),
	}
}

// checkJoin reports a connected server that was told to join another cluster than its own.
func checkJoin(e *examination, s client.Server) {
	k := key("join", s.ID)
	if s.ForeignJoin == "" {
		e.sound(k, serverKey(s)+" no longer finds another cluster among the servers to join")
		return
	}

	at := e.atServer(s)
	e.add(Finding{
		Key: k, Severity: Warning, Title: serverKey(s) + " was told to join another cluster",
		What: fmt.Sprintf("%s was told to join %s, which belongs to another cluster", serverName(s), s.ForeignJoin),
		Why:  "The server has probably created this cluster by mistake. It stays here, because only a server with an empty directory can join.",
		Actions: steps(
			at.hand("to join the other cluster, save the volumes of this one, stop the server, and start it with an empty directory"),
			at.hand("to keep this cluster, remove that address from --join, or from --servers on a node, and restart the server"),
		),
	})
}

func serverName(s client.Server) string { return fmt.Sprintf("server %s (%s)", s.ID, s.Address) }

func removeServer(id string) Action {
	return Action{Do: Remove, Role: "server", IDs: []string{id}, If: Lost}
}

// checkFollower reports a connected server whose state differs or lags. n is its node.
func checkFollower(e *examination, s client.Server, n client.Node) {
	k := key("follower", s.ID)
	switch {
	case s.Fault != "":
		var do []Action
		for _, other := range e.Servers.Servers {
			if !other.Connected {
				do = append(do, e.startServer(other)...)
			}
		}
		e.add(Finding{
			Key: k, Severity: Problem, Title: "the state of " + serverKey(s) + " differs", What: serverName(s) + ": " + s.Fault,
			Why:     "At least one server is wrong. A server exits once a majority of all servers agrees on another state than its own, also if it is the leader.",
			Actions: append(do, wait("the server that differs from the majority exits, and its error says how to continue", "")),
		})
	case !s.Healthy || s.Role != client.ServerJoining && s.Behind > maxBehind:
		at := e.atServer(s)
		e.add(Finding{
			Key: k, Severity: Warning, Title: serverKey(s) + " lags",
			What: fmt.Sprintf("%s is %s behind, and last heard from the leader %.1f s ago", serverName(s), english.Plural(int(s.Behind), "entry", "entries"), float64(s.Silent)/1e6),
			Why:  "It cannot take over as leader. " + MayFail(e.Servers.MayFail), Actions: steps(at.hand("check its drive and network"), at.restart()),
		}).quiet(excuse(n)).absorbedBy(e.absence(n)).quietFor(maxCatchUp)
	}
}

// MayFail returns a sentence stating that the cluster tolerates n more server failures.
func MayFail(n int) string {
	switch n {
	case 0:
		return "If one more server fails, the cluster stops until it is back."
	case 1:
		return "One more server may fail."
	}
	return english.Plural(n, "more server", "") + " may fail."
}
