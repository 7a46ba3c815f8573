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

// Thresholds for metadata servers.
const (
	maxClockOffset = time.Second
	maxBehind      = 5000 // Raft log entries
)

func checkServers(e *Evidence, found *findings) {
	for _, s := range e.Servers.Servers {
		name := fmt.Sprintf("server %s (%s)", s.ID, s.Address)
		_, nodeDown := e.findNode(func(n client.Node) bool { return n.Server == s.ID && !n.Up })
		switch {
		case !s.Connected && e.ended(s.Address): // reported by checkCertificates
		case !s.Connected && nodeDown && s.Fault == "": // reported by checkNodes
		case !s.Connected && s.Fault != "":
			found.add(Problem, name+" has exited with an error", s.Fault,
				hand("follow the advice in that error and in the log: journalctl -u localsnap-server", machine(s.Address)))
		case s.Fault != "":
			var away []Action
			for _, other := range e.Servers.Servers {
				if !other.Connected {
					away = append(away, toServer(Start, other))
				}
			}
			found.add(Problem, name+": "+s.Fault, "At least one of them is wrong, and too few servers are reachable to determine which.",
				append(away, wait("the server that differs from the majority then exits"))...)
		case !s.Connected:
			found.add(Problem, name+" is unreachable from the leader", MayFail(e.Servers.MayFail), toServer(Start, s), toServer(Remove, s).in(Lost))
		case !s.Healthy || s.Role != client.ServerJoining && s.Behind > maxBehind:
			found.add(Warning, fmt.Sprintf("%s is %s behind, and last heard from the leader %.1f s ago", name, english.Plural(int(s.Behind), "entry", "entries"), float64(s.Silent)/1e6),
				"It cannot take over as leader. "+MayFail(e.Servers.MayFail),
				hand("check its disk and network", machine(s.Address)), toServer(Restart, s))
		}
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

// checkLeader explains why the leader could not be queried.
func checkLeader(e *Evidence, found *findings) {
	if e.Refusal == nil {
		return
	}
	var answer *client.Error
	refused := errors.As(e.Refusal, &answer) && answer.Code != client.Stopped
	if refused || slices.ContainsFunc(e.Asked, func(s Asked) bool { return s.Refused }) {
		reason := e.Refusal.Error()
		if refused && answer.Detail != "" { // clearer than the API's fixed Message
			reason = fmt.Sprintf("%s (%d)", answer.Detail, answer.Code)
		}
		found.add(Problem, "the cluster denied the status request: "+reason, "Only this machine was checked.",
			hand("authenticate with --tls or --token-file, or run as root on a server machine with --socket /var/lib/localsnap/server/admin.sock"))
		return
	}
	explained := false
	for _, s := range e.Asked {
		if e.ended(s.Address) || e.devStopped(s.Address) { // reported by checkCertificates or checkRoles
			explained = true
		} else if s.Err != nil {
			found.add(Problem, fmt.Sprintf("server %s is unreachable: %s", s.Address, short(s.Err)),
				"Creating, opening and deleting volumes requires a quorum of servers.",
				Action{Do: Start, Role: "server", On: []string{machine(s.Address)}}, hand("correct --servers").or())
		}
	}
	if !explained {
		found.add(Problem, "the cluster has no leader", "Open volumes remain usable, but none can be created, opened or deleted, and there is no failover.",
			hand("start the unreachable servers; if all are running, check their Raft connections (API port + 10): journalctl -u localsnap-server"))
	}
}

// short returns the innermost part of err's message, which omits the address.
func short(err error) string {
	parts := strings.Split(err.Error(), ": ")
	return parts[len(parts)-1]
}

func checkClocks(e *Evidence, found *findings) {
	for _, s := range e.Asked {
		if s.Ahead.Abs() > maxClockOffset {
			found.add(Warning, fmt.Sprintf("the clock of server %s differs from that of this machine by %v", s.Address, s.Ahead.Abs().Round(100*time.Millisecond)),
				"Snapshot timestamps and certificate validity depend on the clock. Data consistency does not.",
				hand("on both: timedatectl; systemctl enable --now systemd-timesyncd"))
		}
	}
}
