package supervisor

import "time"

// The VRRP priorities. A machine takes the address from one with a lower priority. So no machine takes it from a holder
// that is ready, and only one that is ready takes it from any other holder.
const (
	priorityHolder         = 250
	priorityIsolatedHolder = 230 // when a partition heals, the side with the leader keeps the address
	priorityReady          = 210 // minus rankStep for each rank
	priorityLeaving        = 130 // minus the rank
	priorityUnreadyHolder  = 100
	priorityUnready        = 80 // minus rankStep for each rank
	priorityNone           = 0  // the machine releases the address, and does not claim it

	// rankStep spreads the timeouts of the other machines, so that only one of them succeeds a dead holder.
	rankStep = 10
)

// A machine whose node is silent cannot learn that it no longer belongs to the cluster. It stops claiming the address
// after claimSilence. It keeps the address for holdSilence, which outlasts a restart of the node.
const (
	claimSilence = 10 * time.Second
	holdSilence  = 2 * time.Minute
)

// condition is all that a machine's priority depends on.
type condition struct {
	rank                  int // among the servers, from 0; a witness comes last
	holds, drained        bool
	yield, wait, isolated bool          // see balancer.Request
	silence               time.Duration // since the node's last request
	runs                  bool          // its HAProxy has not exited
	answers, ready        bool          // see health
}

// priority also returns why the machine could not take over, or "".
func (c condition) priority() (priority int, fault string) {
	silent := c.silence > holdSilence || !c.holds && c.silence > claimSilence
	late := c.runs && !c.answers
	switch {
	case silent:
		return priorityNone, "its node has not confirmed the setting"
	case c.wait && !c.holds:
		return priorityNone, "the holder does not know it yet"
	case late && c.holds && !c.drained: // the other machines may be just as busy, and then none would claim the address
		return priorityUnreadyHolder, faultNoAnswer
	case !c.answers:
		return priorityNone, faultNoAnswer
	case c.drained:
		return priorityNone, ""
	case !c.ready && c.holds:
		return priorityUnreadyHolder, faultUnready
	case !c.ready:
		return priorityUnready - rankStep*c.rank, faultUnready
	case c.holds && c.isolated:
		return priorityIsolatedHolder, ""
	case c.holds:
		return priorityHolder, ""
	case c.yield:
		return priorityLeaving - c.rank, ""
	}
	return priorityReady - rankStep*c.rank, ""
}

const (
	faultNoAnswer = "its HAProxy does not answer"
	faultUnready  = "its HAProxy reaches no metadata server that is ready"
)
