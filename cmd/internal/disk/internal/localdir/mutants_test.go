package localdir

import (
	"testing"

	"github.com/localsnap/localsnap/integration/mutants"
)

func TestMutants(t *testing.T) {
	mutants.Hunt{}.Catch(t, []mutants.Mutant{
		{Name: "symlinks are followed", By: "TestForeignFilesStay", File: "at.go", Old: "|unix.O_NOFOLLOW", New: ""},
		{Name: "hard links are written", By: "TestForeignFilesStay", File: "at.go", Old: " && stat.Nlink <= 1", New: ""},
		{Name: "any name is evicted", By: "TestForeignFilesStay", File: "shard.go", Old: "!isCachedFile(name)", New: "false"},
		{Name: "file is not recorded", By: "TestLimitWithKilledProcesses", File: "file.go", Old: "before+size)", New: "before)"},
		{Name: "total is checked once", By: "TestLastSpaceGoesToOneWriter", File: "file.go", Old: "used > d.capacity(used-size)", New: "used < 0"},
		{Name: "lock is shared", By: "TestHeldLocksBlockNoEviction", File: "shard.go", Old: "LOCK_EX", New: "LOCK_SH"},
		{Name: "newest file is evicted", By: "TestEvictsLeastRecentlyUsed", File: "evict.go", Old: "a.lastUse, b.lastUse", New: "b.lastUse, a.lastUse"},
		{Name: "other processes refill", By: "TestNoProcessRefillsAfterEvict", File: "evict.go", Old: "isRecent(usage.lastFull) || ", New: ""},
	})
}
