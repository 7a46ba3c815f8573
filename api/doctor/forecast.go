package doctor

import (
	"fmt"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/internal/bytesize"
)

// A forecast of at most warningDays is a warning. It stays one until the forecast exceeds calmDays.
const warningDays, calmDays = 14, 21

// checkForecasts reports the pools that will be full if they continue to grow.
func checkForecasts(e *examination) {
	for _, p := range e.Pools.Pools {
		k := key("forecast", p.Name)
		switch {
		case p.Unmeasured, e.shown(poolKey(p)) != "":
			e.unknown(k)
			continue
		case p.FullInDays == 0:
			e.sound(k, poolKey(p)+" is no longer filling up")
			continue
		}
		f := Finding{
			Key: k, Severity: Note, Title: poolKey(p) + " will not be full within two weeks",
			What: fmt.Sprintf("%s will be full in about %s, with %s free now", poolKey(p), english.Plural(p.FullInDays, "day", ""), bytesize.About(p.Free)),
			Why:  "It has grown steadily for weeks. Writes wait or fail once it is full.", Actions: e.makeSpace(p.Class, false),
		}
		if p.FullInDays <= warningDays || p.FullInDays <= calmDays && e.isOpen(k) {
			f.Severity, f.Title = Warning, poolKey(p)+" is filling up"
		}
		e.add(f)
	}
}
