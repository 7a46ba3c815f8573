package doctor

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// wornPercent is the part of its rated endurance from which a drive is reported.
const wornPercent = 90

// criticalWarnings describes the bits of an NVMe drive's critical warning, lowest first.
var criticalWarnings = []string{
	"it has few spare blocks left", "it is too hot or too cold", "its reliability is degraded", "it has become read-only",
	"its power-loss protection has failed", "its persistent memory has become read-only",
}

// overheated is the bit of a critical warning that needs cooling, and no new drive.
const overheated = 1 << 1

// checkDriveHealth reports the drives that expect to fail.
func checkDriveHealth(e *examination) {
	for _, n := range e.Nodes.Nodes {
		for _, d := range n.Drives {
			k := key("smart", d.Name)
			if d.Health == nil {
				e.unknown(k)
				continue
			}
			severity, fault, detail := judgeHealth(*d.Health)
			if fault == "" {
				e.sound(k, driveKey(d)+" reports no fault")
				continue
			}
			f := Finding{
				Key: k, Severity: severity, Title: driveKey(d) + " " + fault, What: driveName(d) + " " + fault + detail,
				Why: "It may fail soon, and the cluster does not move its data by itself. Its serial number is " + d.Serial + ".", Actions: steps(replaceDrive(n, d)),
			}
			at := installOf(n)
			at.device = d.Device
			if severity == Note {
				f.Why, f.Actions = "That is harmless while their number stays the same.", steps(at.smart())
			} else if d.Health.CriticalWarning == overheated {
				f.Actions = steps(at.hand("check its cooling"), replaceDrive(n, d).or())
			}
			e.add(f)
		}
	}
}

// Failing reports whether a drive expects to fail, so that doctor warns of it.
func Failing(d client.Drive) bool {
	if d.Health == nil {
		return false
	}
	severity, _, _ := judgeHealth(*d.Health)
	return severity == Warning
}

// judgeHealth returns the most serious fault of a drive, which continues its name, and the figures of that fault.
func judgeHealth(h client.DriveHealth) (severity Severity, fault, detail string) {
	switch {
	case h.CriticalWarning != 0: // it implies a failed self-assessment
		var reasons []string
		for bit, reason := range criticalWarnings {
			if h.CriticalWarning&(1<<bit) != 0 {
				reasons = append(reasons, reason)
			}
		}
		return Warning, "reports a critical warning", ": " + cmp.Or(strings.Join(reasons, ", and "), fmt.Sprintf("code %#x", h.CriticalWarning))
	case h.Failed:
		return Warning, "has failed its self-assessment", ""
	case h.NewBadSectors > 0:
		return Warning, "has new bad sectors", fmt.Sprintf(": %d recently, and %d in all", h.NewBadSectors, h.BadSectors)
	case h.Wear != nil && *h.Wear >= wornPercent:
		return Warning, "is wearing out", fmt.Sprintf(": it has used %d%% of its rated endurance", *h.Wear)
	case h.BadSectors > 0:
		return Note, "has no new bad sectors", ", but " + english.Plural(int(h.BadSectors), "old one", "")
	}
	return "", "", ""
}
