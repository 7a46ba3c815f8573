package doctor

import (
	"cmp"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// mixedPatience is how long a drive must be measured as slower than its class before that is a warning.
// It is longer than the demotion that a single burst causes.
const mixedPatience = 10 * time.Minute

// checkMixedClasses reports the drives of a slower kind than the others of their class. That is a mistake
// of setup, which another drive of the same kind would not correct.
func checkMixedClasses(e *examination) {
	withSSD, withUnknown := make(map[string]bool), make(map[string]bool) // by class
	for _, c := range e.Fleet.Chunkservers {
		switch {
		case c.Draining:
		case !c.Connected:
			withUnknown[c.Class] = true
		case e.drives[c.ID].drive.Medium == inventory.SSD:
			withSSD[c.Class] = true
		}
	}
	e.judgeConnected("mixed", func(k string, c client.Chunkserver) {
		class := cmp.Or(c.Class, "default")
		hardDisk := e.drives[c.ID].drive.Medium == inventory.HardDisk
		f := Finding{
			Key: k, Severity: Warning, Title: e.label(c) + " does not suit its class",
			Why: "That is a mistake of setup, not a fault of the drive. Writes wait for the slowest replica, so it slows down the whole class.",
		}
		switch {
		case c.Draining:
			e.sound(k, e.label(c)+" is leaving its class")
		case hardDisk && withSSD[c.Class]:
			f.What = fmt.Sprintf("%s is a hard disk, but its class %s has SSDs", e.name(c), class)
			f.Actions = e.reclassify(c)
			e.add(f)
		case e.slowerKind(c):
			f.What = fmt.Sprintf("%s takes %.1f ms per sync, like a hard disk or a consumer SSD, but the others of class %s take %.1f ms",
				e.name(c), float64(c.Latency)/1e3, class, float64(c.UsualLatency)/1e3)
			f.Why = "Writes wait for the slowest replica. If the drive is of a slower kind than the others, that is a mistake of setup. Otherwise it may be failing."
			f.Actions = append(steps(e.at(c).smart()), e.reclassify(c)...)
			e.add(f).noteFor(mixedPatience)
		case hardDisk && withUnknown[c.Class]:
			e.unknown(k)
		default:
			e.sound(k, e.label(c)+" suits its class")
		}
	})
}

// slowerKind reports whether a drive is slower than its class, but no slower than a healthy one can be.
func (e *examination) slowerKind(c client.Chunkserver) bool {
	return c.Latency > 0 && micros(c.Latency) <= inventory.HealthyLatency(e.drives[c.ID].drive.Medium)
}

// reclassify returns the steps that move a drive to a class of its own.
func (e *examination) reclassify(c client.Chunkserver) []Action {
	placed, listed := e.drives[c.ID]
	at := e.at(c)
	if !listed || at.manager == separate || at.manager == kubernetes {
		return steps(at.hand("give it a class of its own; see docs/operate/pools.md"))
	}
	return steps(
		e.addDrive("of the faster kind, if the class cannot spare this one"),
		removeDrive(placed.drive),
		at.run("give it a class of its own", "localsnap drive add DEVICE --wipe --class NAME"),
	)
}
