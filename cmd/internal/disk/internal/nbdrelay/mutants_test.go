package nbdrelay

import (
	"testing"

	"github.com/localsnap/localsnap/integration/mutants"
)

func TestMutants(t *testing.T) {
	const cache = "../readahead/cache.go"
	mutants.Hunt{Test: "TestModel", Args: []string{"-seeds", "30"}}.Catch(t, []mutants.Mutant{
		{Name: "write keeps its blocks", File: cache, Old: "block++ {\n\t\t\tc.invalidate(block)", New: "block++ {"},
		{Name: "write keeps its last block", File: cache,
			Old: "block <= last; block++ {\n\t\t\tc.invalidate", New: "block < last; block++ {\n\t\t\tc.invalidate"},
		{Name: "large trim keeps its blocks", File: cache, Old: "if r.Overlaps(rangeOf(block)) {", New: "if false {"},
		{Name: "fetch during a write", File: cache, Old: "isCacheable && !isChanging", New: "isCacheable && (isChanging || true)"},
		{Name: "write keeps an earlier fetch", File: cache, Old: "f.slot.fetching = false", New: "f.slot.fetching = false; c.blocks[f.slot.block] = f.slot"},
		{Name: "failed fetch is stored", File: cache, Old: "c.forget(f.slot)", New: ""},
		{Name: "block is read before its fetch", File: cache, Old: "s == nil || s.fetching", New: "s == nil"},
		{Name: "evicted block stays", File: cache, Old: "c.forget(s)", New: ""},
		{Name: "slot in flight is reused", File: cache, Old: "if !s.fetching {", New: "if true {"},
		{Name: "freed memory keeps its blocks", File: cache, Old: "clear(c.blocks)", New: ""},
		{Name: "trims are not writes", File: "message.go", Old: "return false\n\t}\n\treturn true", New: "return false\n\t}\n\treturn r.command == cmdWrite"},
		{Name: "overtaken read gets two replies", File: "session.go", Old: "case f.answered:", New: "case false:"},

		{Name: "flush keeps its proof", By: "TestFlushes", File: "flush.go", Old: "p.acknowledged = time.Time{}", New: ""},
		{Name: "old write is a proof", By: "TestFlushes", File: "flush.go", Old: "<= maxProofAge", New: "<= time.Hour"},
		{Name: "failed write is forgotten", By: "TestFlushes", File: "flush.go", Old: "p.failed || failed", New: "failed"},
		{Name: "stalled fetch keeps its connection", By: "TestStalledFetchEndsItsConnection", File: "fetch.go", Old: "if s.isStalled() {", New: "if false {"},
		{Name: "scarce memory keeps the cache", By: "TestScarceMemoryEmptiesTheCache", File: "fetch.go", Old: "\t\t\ts.emptyCache()", New: ""},
	})
}
