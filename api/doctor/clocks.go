package doctor

import (
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

const (
	// maxClockOffset is the limit for a server that the caller has queried directly.
	maxClockOffset = time.Second
	// maxNodeOffset is the limit for a node. The leader's measurement includes the delay of a report.
	maxNodeOffset = time.Minute
)

const clockEffect = "Snapshot timestamps and certificate validity depend on the clock, but data consistency does not."

func nodeClockKey(n client.Node) string { return key("node-clock", n.Name) }

// checkClocks is the first check, because a machine whose clock is far off rejects all certificates. Its
// roles then seem to be down, and the certificates to have expired.
func checkClocks(e *examination) {
	usual := usualOffset(e.Nodes.Nodes)
	for _, n := range e.Nodes.Nodes {
		checkNodeClock(e, n, usual)
	}
	if checkOwnClock(e) || checkEarlyClocks(e) {
		return
	}
	for _, s := range e.Asked {
		checkServerClock(e, s)
	}
}

// usualOffset returns the median of the nodes' offsets from the leader's clock, which may be the wrong one. If the
// nodes are evenly divided, it follows the leader.
func usualOffset(nodes []client.Node) time.Duration {
	var offsets []time.Duration
	for _, n := range nodes {
		if n.ClockOffset != nil {
			offsets = append(offsets, clockOffset(n))
		}
	}
	if len(offsets) == 0 {
		return 0
	}
	slices.Sort(offsets)
	lower, upper := offsets[(len(offsets)-1)/2], offsets[len(offsets)/2]
	if lower.Abs() < upper.Abs() {
		return lower
	}
	return upper
}

func clockOffset(n client.Node) time.Duration {
	return time.Duration(*n.ClockOffset) * time.Microsecond
}

func checkNodeClock(e *examination, n client.Node, usual time.Duration) {
	k, subject := nodeClockKey(n), "the clock of "+nodeKey(n)
	if n.ClockOffset == nil {
		e.unknown(k)
		return
	}
	offset := clockOffset(n) - usual
	if n.RejectsCertificates { // the leader accepts its certificate, so the leader's clock is the better one
		offset = clockOffset(n)
	}
	limit := maxNodeOffset
	if e.isOpen(k) {
		limit /= 2
	}
	if offset.Abs() <= limit {
		e.sound(k, subject+" is right again")
		return
	}
	f := Finding{
		Key: k, Severity: Warning, Title: subject + " is wrong", What: fmt.Sprintf("the clock of %s is %s", nodeName(n), aheadOrBehind(offset)),
		Why: clockEffect, Actions: setClock(installOf(n)),
	}
	if n.RejectsCertificates {
		f.Severity, f.What = Problem, f.What+", so it rejects the other machines' certificates"
		f.Why = "Its roles run, but cannot connect until the clock is right. " + e.impact(n)
		e.explainRejection(n, k)
	}
	if clockOffset(n).Abs() <= maxNodeOffset { // the leader's clock is as wrong
		e.misleadingClock = k
	}
	e.add(f)
}

// explainRejection declares cause as the reason for the findings about a node that rejects all connections.
func (e *examination) explainRejection(n client.Node, cause string) {
	e.explainEffects(blackHole, n, cause) // that fault also lets no TLS handshake complete
	e.explain(cause, networkKey(n.Name))
}

// checkOwnClock reports whether the caller rejects the servers' certificates because its own clock is wrong.
func checkOwnClock(e *examination) bool {
	i := slices.IndexFunc(e.Asked, func(s Asked) bool { return s.onlyValidAt(e.Now.Add(s.Ahead), e.Now) })
	if i < 0 {
		return false
	}
	s := e.Asked[i]
	e.misleadingClock, e.clockRejects = key("clock", ""), true
	e.add(Finding{
		Key: e.misleadingClock, Severity: Problem, Title: "the clock of this machine is wrong",
		What:    fmt.Sprintf("the clock of this machine is %s, so it rejects the servers' certificates", aheadOrBehind(-s.Ahead)),
		Why:     fmt.Sprintf("It shows %s, and that of server %s shows %s.", clockText(e.Now), s.Address, clockText(e.Now.Add(s.Ahead))),
		Actions: setClock(install{}),
	})
	return true
}

// checkEarlyClocks reports whether the clocks of the caller and of servers precede the certificates. Machines without
// a battery for their clocks all boot in the same past, so no comparison between them shows the fault.
func checkEarlyClocks(e *examination) bool {
	early := slices.DeleteFunc(slices.Clone(e.Asked), func(s Asked) bool { return !s.bothEarly(e.Now) })
	if len(early) == 0 {
		return false
	}

	names, actions := []string{"this machine"}, setClock(install{})
	for _, s := range early {
		names = append(names, "server "+s.Address)
		actions = append(actions, setClock(install{name: machine(s.Address)})...)
	}
	e.misleadingClock, e.clockRejects = key("clock", ""), true
	e.add(Finding{
		Key: e.misleadingClock, Severity: Problem, Title: "the clocks are wrong",
		What:    fmt.Sprintf("the clocks of %s are behind, so they reject the cluster's certificates", english.WordSeries(names, "and")),
		Why:     fmt.Sprintf("This machine shows %s, but the certificates are valid only from %s.", clockText(e.Now), clockText(early[0].ValidFrom)),
		Actions: actions,
	})
	return true
}

// bothEarly reports whether the server's certificate is not valid yet, by its own clock and by that of its caller.
func (s Asked) bothEarly(now time.Time) bool {
	return now.Before(s.ValidFrom) && now.Add(s.Ahead).Before(s.ValidFrom)
}

// onlyValidAt reports whether the server's certificate is valid by one clock, and not by another that is far from it.
func (s Asked) onlyValidAt(right, wrong time.Time) bool {
	valid := func(at time.Time) bool { return !at.Before(s.ValidFrom) && !at.After(s.ValidUntil) }
	return s.Ahead.Abs() > maxNodeOffset && valid(right) && !valid(wrong)
}

// checkServerClock compares the clock of a server with that of the caller.
func checkServerClock(e *examination, s Asked) {
	if s.Ahead.Abs() <= maxClockOffset {
		return
	}
	f := Finding{
		Key: key("clock", s.Address), Severity: Warning, Title: "the clock of server " + s.Address + " differs",
		What:    fmt.Sprintf("the clock of server %s differs from that of this machine by %s", s.Address, clockSpan(s.Ahead)),
		Why:     clockEffect,
		Actions: steps(run("check both machines", "timedatectl"), run("synchronize them", "systemctl enable --now systemd-timesyncd")),
	}
	n, listed := e.findNode(func(n client.Node) bool { return machine(n.Address) == machine(s.Address) })
	cause := e.shown(nodeClockKey(n))
	if s.onlyValidAt(e.Now, e.Now.Add(s.Ahead)) {
		e.clockRejects = true
		f.Severity, f.What = Problem, fmt.Sprintf("the clock of server %s is %s, so it rejects the other machines' certificates", s.Address, aheadOrBehind(s.Ahead))
		f.Why = fmt.Sprintf("It shows %s. Its roles run, but cannot connect until the clock is right.", clockText(e.Now.Add(s.Ahead)))
		f.Actions = setClock(install{name: machine(s.Address)})
		if listed && cause == "" {
			e.explainRejection(n, f.Key)
		}
	}
	e.add(f).absorbedBy(cause)
}

func setClock(at install) []Action {
	return steps(at.run("check it", "timedatectl"), at.run("synchronize it; no restart is needed", "systemctl enable --now systemd-timesyncd"))
}

func clockText(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }

func aheadOrBehind(offset time.Duration) string {
	if offset < 0 {
		return clockSpan(offset) + " behind"
	}
	return clockSpan(offset) + " ahead"
}

// clockSpan returns the size of an offset, which may be decades.
func clockSpan(offset time.Duration) string {
	const day = 24 * time.Hour
	switch size := offset.Abs(); {
	case size >= 2*365*day:
		return english.Plural(int(size/(365*day)), "year", "")
	case size >= 2*day:
		return english.Plural(int(size/day), "day", "")
	case size >= time.Minute:
		return size.Round(time.Second).String()
	default:
		return size.Round(100 * time.Millisecond).String()
	}
}
