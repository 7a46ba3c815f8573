package fleet_test

import (
	"testing"

	"github.com/localsnap/localsnap/integration/mutants"
)

// TestReplicaMutants is TestMutants for replica counts, accepted losses and slow disks.
func TestReplicaMutants(t *testing.T) {
	mutants.Hunt{Test: "TestCluster", Args: []string{"-schedules", "10000"}}.Catch(t, replicaMutants)
}

var replicaMutants = []mutants.Mutant{
	// Replica counts.
	{Name: "wait for the failed one of two replicas", File: "failover.go", By: "TestSurvivorOfTwoGoesOnAtOnce",
		Old: "min(config.WriteMinimum(), countInSync(config))", New: "min(config.Redundancy(), countInSync(config))"},
	{Name: "raise the write minimum before the replicas are in sync", File: "replicas.go",
		Old: "reached := min(o.wanted(config), countInSync(config))", New: "reached := o.wanted(config)"},
	{Name: "never lower the write minimum", File: "replicas.go",
		Old: "if wanted >= config.ReplicaCount() {", New: "if wanted > 0 {"},
	{Name: "leave one of two replicas because the other is slow", File: "failover.go",
		Old: "return delaysAll", New: "return blocksAll"},
	{Name: "wait for a hung one of two replicas", File: "failover.go",
		Old: "case m.standing >= failed, m.disk == hung,", New: "case m.standing >= failed, m.disk == hung && r.config.WriteMinimum() > 1,"},
	{Name: "let each primary survive a cut", File: "failover.go", By: "TestCutBetweenTwoMachines",
		Old: "wrongSide = 1 + r.precedence[id]", New: "wrongSide = 1"},
	{Name: "choose the surviving machine by name only", File: "replicas.go",
		Old: "sole[bt]-sole[at], ", New: "", By: "TestCutKeepsSoleReplicas"},

	// Accepted losses.
	{Name: "continue from a half-resynced replica", File: "loss.go",
		Old: "end.Whole && (!complete", New: "(!complete", By: "TestHalfResynced"},
	{Name: "recreate a copyset that has a stale replica", File: "loss.go",
		Old: "case complete && (c.Recreate || orphaned(config)),", New: "case complete && orphaned(config),", By: "TestAcceptLoss"},
	{Name: "trust the LSNs of the abandoned history", File: "../../chunkserver/resync/survey.go",
		Old: "t.Digest == o.Digest && t.Parts == o.Parts", New: "true", By: "TestAcceptLossOutgrowsAbandonedHistory"},
	{Name: "serve zeros from a recreated copyset", File: "../../fsm/loss.go",
		Old: "if c.Recreate {\n\t\t\trecord.Loss", New: "if false {\n\t\t\trecord.Loss", By: "TestRecreate"},
	{Name: "forget a loss in a restore", File: "adopt.go",
		Old: "max(a.Volume, b.Volume)", New: "a.Volume", By: "TestRestoreOlderThanRecreate"},
	{Name: "clone a volume before its losses are known", File: "../../fsm/clone.go",
		Old: "cmp.Or(s.checkLocated(source), source.checkReadable())", New: "source.checkReadable()", By: "TestRestoreOlderThanRecreate"},
	{Name: "keep an empty replica after leaving", File: "../../chunkserver/replica/core.go",
		Old: " && !c.trusted && ", New: " && ", By: "TestRestoreIgnoresFormerMember"},

	// Slow disks.
	{Name: "keep a slow disk as a primary", File: "failover.go", By: "TestSlowDiskOfTwo",
		Old: "count(m.speed >= demoted),", New: "0,"},
	{Name: "evict a slow disk although one replica remains", File: "failover.go", By: "TestSlowDiskOfTwo",
		Old: "case m.speed == evicted:\n\t\treturn slowsWrites", New: "case m.speed == evicted:\n\t\treturn blocksAll"},
	{Name: "evict several slow disks at once", File: "disk.go",
		Old: " && !f.evicting(now, id) {", New: " {", By: "TestTwoSlowDisks"},
	{Name: "resync a slow disk at once", File: "repair.go", By: "TestSlowDisk",
		Old: "m.room == fits && m.speed < evicted", New: "m.room == fits"},
	{Name: "evict a disk when all are slow", File: "disk.go",
		Old: "return usual, slow && ", New: "return usual, ", By: "TestSlowDiskTolerated"},
	{Name: "evict a stalled disk when all are busy", File: "failover.go", By: "TestSlowDiskTolerated",
		Old: " && o.disk == prompt", New: ""},
	{Name: "evict a slow disk without a reason", File: "explain.go", By: "TestSlowDisk",
		Old: "case m.speed == evicted:\n\t\treturn \"has a slow disk\"", New: ""},
}
