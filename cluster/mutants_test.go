package cluster

import (
	"testing"

	"github.com/localsnap/localsnap/integration/mutants"
)

// The mutants without a test of their own show that TestRandomFaults can fail. Package raftguard has a
// mutant for each guard.
func TestMutants(t *testing.T) {
	const guards = "internal/raftguard/"
	hunt := mutants.Hunt{Test: "TestRandomFaults", Args: []string{"-raft.runs=3000", "-test.failfast"}}
	hunt.Catch(t, []mutants.Mutant{
		{Name: "read needs no quorum", File: guards + "quorum.go", Old: "return agreed > voters/2", New: "return agreed > 0"},
		{Name: "vote is not stored", File: guards + "store.go", Old: "if err == nil && string(key) == keyCandidate {", New: "if false {"},
		{Name: "commit index is unlimited", File: guards + "append.go",
			Old: "req.LeaderCommitIndex = min(req.LeaderCommitIndex, end(req).index)", New: ""},
		{Name: "dropped entries have no stand-ins", File: guards + "store.go",
			Old: "s.dropped.Store(max(dropped, s.dropped.Load()))", New: "_ = dropped"},
		{Name: "acknowledgment does not wait", File: guards + "append.go", Old: "if resp.Success {", New: "if false {"},
		{Name: "failed write releases acknowledgments", File: guards + "pending.go", Old: "return p.disk.Err()", New: "return nil"},
		{Name: "commit is not flushed", File: "internal/raftlog/raftlog.go", Old: "l.file.save, l.file.sync, finish", New: "l.file.save, finish"},
		{Name: "meta page overtakes the pages", File: "internal/raftlog/file.go", Old: "if err := f.sync(); err != nil {", New: "if err != nil {"},
		{Name: "frame is not flushed", File: "internal/raftlog/journalfile.go", Old: "return j.disk.Sync()", New: "return nil"},
		{Name: "journal is not replayed", File: "internal/raftlog/journal.go", Old: "l.tail.add(found.entries)", New: ""},

		{Name: "journal has no gate", By: "TestJournalWaitsForFormat", File: "journal.go", Old: "n.format() < journalFormat", New: "false"},
		{Name: "older versions are not barred", By: "TestJournalWaitsForFormat", File: "journal.go", Old: "n.disk.barOlderVersions(n.self.ID)", New: "error(nil)"},
		{Name: "full disk stops the member", By: "TestJournalCannotStart", File: "journal.go", Old: "ErrNoJournal) && !damaged", New: "ErrNoJournal) && damaged"},
		{Name: "lone journal counts as a new directory", By: "TestCrashedMemberNeedsBothFiles", File: "files.go", Old: "statePath(c), journalPath(c)}", New: "statePath(c)}"},
		{Name: "restore's record ignores the journal", By: "TestSourceChecksumCoversJournal", File: "restore.go", Old: "journalPath(c), ", New: ""},
		{Name: "salvage ignores the journal", By: "TestRestoreTakesJournal", File: "internal/raftlog/scan.go", Old: "append(runs, frames...)", New: "append(runs, frames[:0]...)"},
		{Name: "salvage trusts a later term's mark", By: "TestSalvageIgnoresOverwrittenEntries", File: "remnants.go",
			Old: "if e.linked || e.Term == before.Term {", New: "if true {"},
		{Name: "read ignores a canceled caller", By: "TestReadWaitsOnlyForAbandonedCommands", File: "pending.go", Old: "c.caller.Err() != nil || ", New: ""},
		{Name: "read ignores a hidden timeout", By: "TestReadWaitsOnlyForAbandonedCommands", File: "pending.go", Old: ">= minCallerTimeout", New: ">= time.Hour"},
		{Name: "heartbeats wait for the disk", By: "TestSlowDisksCauseNoElection", File: guards + "heartbeat.go",
			Old: "SetHeartbeatHandler(t.guards.answerHeartbeat)", New: "SetHeartbeatHandler(nil)"},
		{Name: "hung leader keeps its role", By: "TestLeaderWithHungDiskResigns", File: "stall.go", Old: "n.guards.Resign()", New: ""},
		{Name: "hung leader keeps its term", By: "TestLeaderWithHungDiskResigns", File: "stall.go", Old: "n.endTerm(errStalled)", New: ""},
		{Name: "requests wait for a hung leader", By: "TestLeaderWithHungDiskResigns", File: "node.go", Old: "return nil, errResigned", New: "<-ctx.Done()"},
		{Name: "hung leader counts itself", By: "TestStallsCauseNoElection", File: "stall.go", Old: "passed, needed := 0,", New: "passed, needed := 1,"},
		{Name: "disks are not tested", By: "TestStallsCauseNoElection", File: "handshake.go", Old: "n.testDisk(ctx)", New: "true"},
		{Name: "one test of the disks suffices", By: "TestStallsCauseNoElection", File: "stall.go", Old: "waitingSince = time.Time{}", New: ""},
		{Name: "deposed leader waits for its disk", By: "TestDeposedLeaderWithHungDisk", File: "stall.go", Old: "if !n.guards.Leads() {", New: "if false {"},
		{Name: "requests wait for a hung follower", By: "TestFollowerWithHungDisk", File: "node.go", Old: "if !n.guards.Leads() {", New: "if false {"},
		{Name: "returned voter counts at once", By: "TestReturnedVoterCatchesUp", File: "members.go", Old: ", CatchingUp: catchingUp(s)", New: ""},
		{Name: "stale log is kept at a start", By: "TestStaleLogIsDroppedAtStart", File: "files.go",
			Old: "raftguard.DropStaleLog(raftDisk{f.disk}, snapshot)", New: "error(nil)"},
		{Name: "corrupt state keeps serving", By: "TestCorruptStateIsRebuilt", File: "damage.go", Old: "g.fail(corruptState{err})", New: ""},
		{Name: "any error causes a rebuild", By: "TestOnlyDamageCausesRebuild", File: "state.go", Old: "!exists || !needsRebuild(err)", New: "!exists"},
		{Name: "bad sector is permanent", By: "TestOnlyDamageCausesRebuild", File: "state.go", Old: " || isDiskFault(err)", New: ""},
		{Name: "state is removed before its rebuild", By: "TestFailedRebuildKeepsState", File: "state.go",
			Old: `c.Log.Warn("rebuilding the state from snapshot and log", "err", err)`, New: "os.Remove(statePath(c))"},
		{Name: "first start creates no state file", By: "TestLostLogAfterFirstCrash", File: "../fsm/file.go",
			Old: "(*FSM).save", New: "func(*FSM) error { return nil }"},
		{Name: "replay waits for a leader", By: "TestCrashAfterReplacement", File: "state.go", Old: "err = f.replayCommitted(state, snapshot)", New: ""},
		{Name: "first barrier is not repeated", By: "TestLeadOutlastsFailedTransfer", File: "term.go",
			Old: "if sleep.For(leading, n.config.Timeout/10) != nil {", New: "if sleep.For(leading, 0) == nil || true {"},
		{Name: "commands are not compared", By: "TestMemberWithOtherCommandStops", File: "raftfsm.go", Old: "m.recent.add(logs)", New: ""},
		{Name: "other entries are not compared", By: "TestMemberWithExtraCommandStops", File: "compare.go",
			Old: "n.machine.recent.skip(others)", New: ""},
		{Name: "one answer is a majority", By: "TestNoMajorityStopsNoMember", File: "compare.go",
			Old: "if count >= majority(voters) {", New: "if count > 0 {"},
		{Name: "confirmed entries are compared again", By: "TestIdleClusterRests", File: "compare.go", Old: "confirmed[i] = c.entry", New: "_ = i"},
	})
}
