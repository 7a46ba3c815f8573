package doctor

import (
	"math"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestRebuildProgress(t *testing.T) {
	t.Parallel()
	for r, want := range map[client.Rebuild]string{
		{Copysets: 1}: "rebalancing replicas: 0%, 0 B copied, remaining time unknown",
		{Copysets: 12, Missing: true, Done: 2 << 40, Total: 8 << 40, Rate: 200 << 20, Remaining: 31457e6}: "rebuilding replicas: 25%, 2.0 TiB of 8.0 TiB copied at 200.0 MiB/s, about 8 h 44 min left",
		{Copysets: 2, Done: 3 << 30, Total: 2 << 30, Remaining: 1}:                                        "rebalancing replicas: 99%, 3.0 GiB of 3.0 GiB copied, under a minute left",
	} {
		e := healthy()
		e.Fleet.Rebuild = &r
		if found := Judge(e); len(found) != 1 || found[0].What != want {
			t.Errorf("found %+v, want %q", found, want)
		}
	}
	for micros, want := range map[uint64]string{100e6: "about 2 min", 3590e6: "about 1 h 0 min", 250000e6: "about 3 days", math.MaxUint64: "about 213,503,982 days"} {
		if got := roughly(micros); got != want {
			t.Errorf("%d microseconds are %q, want %q", micros, got, want)
		}
	}
	e := healthy()
	e.Fleet.Rebuild, e.Fleet.RebuildLimits.Rebuild = &client.Rebuild{Missing: true}, 50<<20
	if f := Judge(e)[0]; !strings.Contains(f.Why, "limited to 50 MiB/s") || !strings.Contains(f.Do, "chunkserver limit") {
		t.Errorf("a limited rebuild yields %+v", f)
	}
}

func TestConversionProgress(t *testing.T) {
	t.Parallel()
	e := healthy()
	for i := range e.Fleet.Chunkservers {
		e.Fleet.Chunkservers[i].Outdated = true
	}
	e.Fleet.Chunkservers[1].Converting, e.Fleet.Chunkservers[1].Converted = true, 0.4
	if found := Judge(e); len(found) != 2 || found[0].What != "chunkserver 2 (c2) is converting its directory: 40%" || !strings.HasSuffix(found[1].What, ": 2") {
		t.Errorf("found %+v", found)
	}
}
