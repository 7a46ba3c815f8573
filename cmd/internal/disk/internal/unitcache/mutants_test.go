package unitcache

import (
	"testing"

	"github.com/localsnap/localsnap/integration/mutants"
)

func TestMutants(t *testing.T) {
	mutants.Hunt{Test: "TestModel"}.Catch(t, []mutants.Mutant{
		{Name: "file name is trusted", File: "content.go", Old: "c.hash == h {", New: "true {\nc.hash = h"},
		{Name: "file is checked only once", File: "content.go", Old: "f.checksum(block) != c.sums[off/blockSize]", New: "block == nil"},
		{Name: "zeros keep the buffer", File: "content.go", Old: "clear(p)", New: ""},
		{Name: "failed fetch confirms", File: "load.go", Old: "return nil, false", New: "return nil, true"},
		{Name: "fallback omits a part", File: "cache.go", Old: "min(from, start)", New: "start"},
		{Name: "closed cache serves reads", File: "cache.go", Old: "c.ctx.Err() != nil", New: "false"},
		{Name: "fetch outlasts Close", By: "TestClose", File: "cache.go", Old: "c.loaders.Wait()", New: ""},
		{Name: "users share units", By: "TestUsersShareNothing", File: "content.go", Old: `"units of " + o.User`, New: `"units"`},
		{Name: "stripes are prefetched", By: "TestStriped", File: "load.go", Old: " || c.options.Striped", New: ""},
		{Name: "lost unit has no penalty", By: "TestSmallCacheFetchesLittle", File: "cache.go", Old: "u.penalty > 0", New: "false"},
		{Name: "failed stores are ignored", By: "TestUnwritableCache", File: "load.go", Old: "h.failures++", New: ""},
		{Name: "window never shrinks", By: "TestLinks", File: "link.go", Old: "size+step", New: "size+max(step, 0)"},
		{Name: "window never grows", By: "TestLinks", File: "link.go", Old: "size+step", New: "size+min(step, 0)"},
		{Name: "nearby units have no bound", By: "TestUselessPrefetchesStop", File: "plan.go", Old: "p.credits--", New: ""},
		{Name: "replay has no bound", By: "TestWrongReplay", File: "plan.go", Old: "initialLead+leadPerHit*p.hits", New: "maxUnits"},
	})
}
