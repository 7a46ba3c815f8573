package raftguard

import (
	"testing"

	"github.com/localsnap/localsnap/integration/mutants"
)

// Each mutant removes one guard, or one part of it.
func TestMutants(t *testing.T) {
	const handler = "SetHeartbeatHandler(func(raft.RPC)) {\n\tt.NetworkTransport.SetHeartbeatHandler(t.guards.answerHeartbeat)"
	const deposed = "\n\tif req.Term != t.guards.currentTerm() {"
	mutants.Hunt{Args: []string{"-test.timeout=1m"}}.Catch(t, []mutants.Mutant{
		{Name: "library handles heartbeats", By: "TestHeartbeatDuringElection", File: "heartbeat.go",
			Old: handler, New: "SetHeartbeatHandler(fn func(raft.RPC)) {\n\tt.NetworkTransport.SetHeartbeatHandler(fn)"},
		{Name: "heartbeats wait for the main loop", By: "TestHeartbeatDuringWrite", File: "heartbeat.go",
			Old: "SetHeartbeatHandler(t.guards.answerHeartbeat)", New: "SetHeartbeatHandler(nil)"},
		{Name: "heartbeat of an old term succeeds", By: "TestHeartbeatDuringWrite", File: "heartbeat.go",
			Old: "if req.Term < term {", New: "if false {"},
		{Name: "main loop gets no heartbeats", By: "TestHeartbeatsPreventElections", File: "transport.go",
			Old: "g.deliver(heartbeat, nil)", New: "_ = heartbeat"},

		{Name: "received commit index is unlimited", By: "TestReceivedCommitIndex", File: "append.go",
			Old: "limitCommit(req) // for leaders", New: "//"},
		{Name: "sent commit index is unlimited", By: "TestSentCommitIndex", File: "append.go",
			Old: "limitCommit(req) // for followers", New: "//"},
		{Name: "deposed leader sends entries", By: "TestDeposedLeaderSendsNothing", File: "append.go", Old: deposed, New: "\n\tif false {"},
		{Name: "deposed leader sends a snapshot", By: "TestDeposedLeaderSendsNothing", File: "install.go", Old: deposed, New: "\n\tif false {"},
		{Name: "entries of a later term are accepted", By: "TestEntriesOfLaterTerm", File: "append.go",
			Old: "if end(req).term > req.Term {", New: "if false {"},
		{Name: "library gets covered entries", By: "TestEntriesBelowSnapshot", File: "append.go", Old: "\t\tskipCovered(req, snapshot)\n", New: ""},
		{Name: "older snapshot is rejected", By: "TestOlderSnapshot", File: "append.go", Old: "\t\tskipCovered(req, snapshot)\n", New: ""},
		{Name: "covered entries are not compared", By: "TestLeaderLacksSnapshot", File: "append.go",
			Old: "if contradicts(req, snapshot) {", New: "if false {"},
		{Name: "deposed leader stops the member", By: "TestLeaderLacksSnapshot", File: "append.go",
			Old: "if req.Term >= g.currentTerm() {", New: "if true {"},

		{Name: "vote's term is stored first", By: "TestCrashDuringVote", File: "store.go",
			Old: "s.voteTerm = value\n\t\treturn nil", New: "s.voteTerm = value"},
		{Name: "bootstrap is not repeated", By: "TestCrashDuringBootstrap", File: "store.go",
			Old: "\tif term == 0 {", New: "\tif term > 0 {\n\t\treturn raft.ErrCantBootstrap\n\t} else {"},
		{Name: "library sees failed writes", By: "TestFailedWrite", File: "store.go",
			Old: "return s.returns(s.Disk.StoreLogs(l))", New: "return s.Disk.StoreLogs(l)"},

		{Name: "snapshot within the log is installed", By: "TestSnapshotWithinLog", File: "install.go", Old: "; resp.Success {", New: "; false {"},
		{Name: "conflicting log is kept", By: "TestSnapshotOverConflict", File: "machine.go",
			Old: "return m.store.replaceLog(received.last)", New: "return nil"},
		{Name: "dropped entries have no stand-ins", By: "TestSnapshotOverConflict", File: "store.go",
			Old: "s.dropped.Store(max(dropped, s.dropped.Load()))", New: "_ = dropped"},
		{Name: "conflicting log is kept at a start", By: "TestConflictAtStart", File: "store.go",
			Old: "if d.Committed() > snapshot.Index {", New: "if true {"},
		{Name: "committed entries are dropped at a start", By: "TestDropStaleLog", File: "store.go",
			Old: "if d.Committed() > snapshot.Index {", New: "if false {"},
		{Name: "compaction counts as a conflict", By: "TestOlderSnapshot", File: "store.go",
			Old: "if last <= s.snapshots.newest().index {", New: "if false {"},
		{Name: "rejected snapshot is kept", By: "TestSnapshotOfAnotherHistory", File: "machine.go",
			Old: "errors.Join(m.snapshots.Remove(received.id), m.store.Conflict(conflict.Entry))", New: "m.store.Conflict(conflict.Entry)"},
		{Name: "own snapshot is not awaited", By: "TestSnapshotsOverlap", File: "machine.go", Old: "\t\t<-s.released\n", New: ""},
		{Name: "own snapshot is not canceled", By: "TestSnapshotsOverlap", File: "machine.go",
			Old: "if s.claimed.Swap(true) {\n\t\treturn errSuperseded", New: "if s.claimed.Swap(true) && false {\n\t\treturn errSuperseded"},
		{Name: "older snapshot is restored", By: "TestSnapshotsOverlap", File: "machine.go",
			Old: "if received.last.index <= m.snapshots.newest().index {", New: "if false {"},
		{Name: "snapshot has no deadline", By: "TestStalledSnapshot", File: "install.go",
			Old: "r.writer.CloseWithError(errStalled)", New: ""},
		{Name: "unreadable snapshot is not replaced", By: "TestUnreadableSnapshot", File: "snapshots.go",
			Old: "s.unreadable.raise()\n\t\treturn nil, nil, err", New: "return nil, nil, err"},
		{Name: "unlisted snapshot is not replaced", By: "TestUnreadableSnapshot", File: "snapshots.go",
			Old: "if newestOf(list).index < expected.index {", New: "if newestOf(list).index > expected.index {"},
		{Name: "interrupted snapshot is kept", By: "TestInterruptedSnapshot", File: "../snapstore/snapstore.go",
			Old: "os.RemoveAll(filepath.Join(dir, e.Name()))", New: "error(nil)"},
		{Name: "corrupt state keeps serving", By: "TestCorruptOwnSnapshot", File: "machine.go", Old: "s.snapshots.disk.CorruptState(err)", New: ""},
		{Name: "receiver blames its own disk", By: "TestCorruptReceivedSnapshot", File: "snapshots.go",
			Old: "err != nil && !errors.Is(err, snapstore.ErrInvalid)", New: "errors.Is(err, snapstore.ErrInvalid)"},
		{Name: "sender is not told", By: "TestCorruptReceivedSnapshot", File: "install.go", Old: "installed.Error = errRejected", New: ""},
		{Name: "rejected snapshot is sent again", By: "TestRejectedSnapshot", File: "install.go", Old: "t.guards.snapshots.unreadable.raise()", New: ""},
		{Name: "leader without a snapshot stays", By: "TestLeaderWithoutSnapshotStepsDown", File: "snapshots.go", Old: "g.stepDown()", New: ""},

		{Name: "nonvoter confirms", By: "TestConfirm", File: "quorum.go", Old: "if m.Suffrage != raft.Voter {", New: "if false {"},
		{Name: "earlier heartbeat confirms", By: "TestConfirm", File: "quorum.go", Old: ", last.request <= after", New: ""},
		{Name: "another term confirms", By: "TestConfirm", File: "quorum.go", Old: "last.term != term, ", New: ""},
		{Name: "rejection confirms", By: "TestConfirm", File: "append.go", Old: "if resp.Success && resp.Term == req.Term {", New: "if true {"},
		{Name: "each read calls VerifyLeader", By: "TestReadsDuringWrite", File: "quorum.go",
			Old: "g.requestProbes(members)", New: "g.Raft.VerifyLeader()"},
		{Name: "futures outlive the shutdown", By: "TestShutdownCompletesFutures", File: "guards.go", Old: "; abort.CanSet() {", New: "; false {"},

		{Name: "target may lag", By: "TestTransferToLaggingMember", File: "transfer.go",
			Old: "if replied && index >= last {", New: "if replied || index >= last {"},
		{Name: "heartbeat shows that replication runs", By: "TestTransferWhileReplicationSleeps", File: "quorum.go",
			Old: "case last.replication > after:", New: "case true:"},
		{Name: "transfers overlap", By: "TestOneTransferAtATime", File: "guards.go",
			Old: "transferring: make(chan struct{}, 1)", New: "transferring: make(chan struct{}, 2)"},
		{Name: "stuck transfer is ignored", By: "TestStuckTransfer", File: "transfer.go", Old: "g.store.Fail(ErrStuck)", New: ""},
		{Name: "any member can start an election", By: "TestLateTimeoutNow", File: "transfer.go",
			Old: "string(leader) != string(req.ID) {", New: `leader == "none" {`},
	})
}
