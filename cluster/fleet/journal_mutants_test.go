package fleet_test

import (
	"testing"

	"github.com/localsnap/localsnap/integration/mutants"
)

// TestJournalMutants is TestMutants for lost journals and shared journal devices.
func TestJournalMutants(t *testing.T) {
	mutants.Hunt{Test: "TestCluster", Args: []string{"-schedules", "10000"}}.Catch(t, journalMutants)
}

var journalMutants = []mutants.Mutant{
	// Lost journals.
	{Name: "rely on recorded positions to notice a gap", File: "position.go", By: "TestJournalLostEverywhere",
		Old: "if f.sessions[m.Chunkserver].hasGap(config.ID) {", New: "if false {"},
	{Name: "list no copysets for a lost journal", File: "gap.go", By: "TestJournalLostBeforeRestore",
		Old: "case orphaned(config):", New: "case false:"},
	{Name: "take a gap for a rollback", File: "gap.go", By: "TestJournalDeviceIsLost",
		Old: " && !s.hasGap(config.ID) && ", New: " && "},
	{Name: "blame a drive for its lost journal", File: "position.go", By: "TestJournalDeviceIsLost",
		Old: "!f.last.chunkservers[m.Chunkserver].hasGaps", New: "true"},
	{Name: "overlook the rollback of a member that is out", File: "gap.go", By: "TestJournalIsRolledBack",
		Old: "return config.Member(id) != nil && ", New: "return isComplete(memberOf(config, id)) && "},
	{Name: "overlook a rollback that only the members notice", File: "gap.go", By: "TestJournalIsRolledBack",
		Old: "config.Epoch == r.Epoch {", New: "config.Epoch < r.Epoch {"},
	{Name: "remove a replica in favor of an unscrubbed one", File: "gap.go", By: "TestJournalScrubDelaysRemoval",
		Old: "return unscrubbed > 0 && ", New: "return false && "},
	{Name: "restore from a stale replica beside a truncated one", File: "gap.go", By: "TestJournalLostBeforeRestore",
		Old: "return truncated >= config.WriteMinimum()", New: "return truncated > config.WriteMinimum()"},
	{Name: "restore without the copysets that a checkpoint does not know", File: "gap.go", By: "TestJournalLostBeforeRestore",
		Old: "if witnesses < redundant {", New: "if witnesses < 0 {"},
	{Name: "restore from a replica with a gap", File: "adopt.go", By: "TestRestoreBesideGaps",
		Old: "discountGaps(replicas)", New: "replicas"},

	// Shared devices.
	{Name: "ignore journal devices in the placement", File: "spread.go", By: "TestJournalDevicesAreSpread",
		Old: "if s.sharesJournal(other) {", New: "if false {"},
	{Name: "ask for consent to share a journal device", File: "spread.go", By: "TestRemovalMayShareJournalDevice",
		Old: "m.spread < -commonHost/2", New: "m.spread < 0"},
	{Name: "place a replica behind a hung journal device", File: "spread.go", By: "TestHungJournalDeviceGetsNoReplica",
		Old: "penalty(p.journalMayHang(d))", New: "0"},
	{Name: "try one lagging drive after another", File: "spread.go", By: "TestMovesPauseBehindSlowJournalDevice",
		Old: "case p.paused[config.ID]:", New: "case false:"},
	{Name: "evict one drive of a slow journal device at a time", File: "disk.go", By: "TestJournalDeviceIsSlow",
		Old: "sibling := other != id && ", New: "sibling := false && "},
	{Name: "compare the drives of a journal device with each other", File: "disk.go", By: "TestJournalDeviceIsSlow",
		Old: "case f.shareJournal(id, other), ", New: "case "},
	{Name: "compare a plain drive with those that have a journal device", File: "disk.go", By: "TestJournalDeviceMakesNoOtherDriveSlow",
		Old: "if len(alike) > 0 || healthy {", New: "if len(alike) > 0 || healthy && false {"},
}
