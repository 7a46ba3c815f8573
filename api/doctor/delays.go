package doctor

import (
	"fmt"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// delayCauses has the predicate of a sentence about a drive, for each delay that ends by itself.
var delayCauses = map[client.ResyncDelay]string{
	client.DelaySpace: "has lately run out of space",
	client.DelayLag:   "has fallen behind the other drives",
	client.DelaySlow:  "is much slower than the other drives",
}

// delayText returns a sentence about why and for how long the leader delays the resyncs on c, or "" if it does not.
func (e *examination) delayText(c client.Chunkserver) string {
	if c.ResyncDelay == client.DelayMargin {
		return fmt.Sprintf(" The leader delays the resync on %s until that has more free space, because the data would reach its margin.", e.label(c))
	}
	cause, known := delayCauses[c.ResyncDelay]
	if !known || c.OutOfSpace() || c.Crowded > 0 { // the delay begins only when there is space
		return ""
	}
	left := max(time.Second, micros(c.ResyncIn).Round(time.Second))
	return fmt.Sprintf(" The leader delays the resync on %s for another %v, because that %s.", e.label(c), left, cause)
}

// delays returns the sentences of delayText for the first few drives that are out in g.
func (e *examination) delays(g group) (text string) {
	delayed := e.filter(func(c client.Chunkserver) bool { return g.members[c.ID] == client.MemberOut && e.delayText(c) != "" })
	for _, c := range delayed[:min(len(delayed), 3)] {
		text += e.delayText(c)
	}
	return text
}
