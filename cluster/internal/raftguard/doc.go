// Package raftguard runs hashicorp/raft, and guards against the library's faults at its interfaces:
// the transport, the stores, the state machine and the futures.
//
// The lists below name each fault, the library's issue if there is one, the file with the guard, and
// the test that fails without it. The tests run one real member against scripted peers.
//
// # Faults that can lose or invent a change
//
//   - The library handles heartbeats outside its main loop, and changes the term there. A candidate
//     that then counts a late vote leads a term that it has not won. Issue 695; heartbeat.go;
//     TestHeartbeatDuringElection and TestHeartbeatDuringWrite.
//   - A follower commits up to the end of its own log, although a request vouches only for the entries
//     up to its own end. append.go; TestReceivedCommitIndex and TestSentCommitIndex.
//   - A deposed leader keeps replicating in its old term, from a log that its successor is overwriting.
//     append.go; TestDeposedLeaderSendsNothing and TestEntriesOfLaterTerm.
//   - A vote takes two writes. After a crash between them, the previous candidate has the new term's
//     vote. Issue 661; store.go; TestCrashDuringVote.
//   - A snapshot resets the membership, although the log may have later changes of it. install.go;
//     TestSnapshotWithinLog.
//   - VerifyLeader counts nonvoters, and replies to heartbeats that were sent before the call.
//     quorum.go; TestConfirm.
//   - The library continues, or panics, after a failed write. store.go; TestFailedWrite.
//
// # Faults that stall a member or the cluster
//
//   - A follower keeps the entries that conflict with a snapshot, and then rejects all that follow it.
//     Issue 697; store.go; TestSnapshotOverConflict and TestConflictAtStart.
//   - A follower rejects the entries and the snapshots that its own snapshot covers. append.go and
//     install.go; TestEntriesBelowSnapshot and TestOlderSnapshot.
//   - A snapshot that the member takes itself can replace a newer one that it installs at the same time,
//     or the other way around. machine.go; TestSnapshotsOverlap.
//   - The main loop reads a snapshot from the network without a deadline. install.go; TestStalledSnapshot.
//   - A leader that cannot read its snapshot leaves a follower waiting. Issue 522; snapshots.go;
//     TestUnreadableSnapshot.
//   - The files of an interrupted snapshot are never removed. Package snapstore; TestInterruptedSnapshot.
//   - A corrupt snapshot gets a valid checksum, and replaces the log of its taker and of each receiver.
//     Package snapstore, machine.go and install.go; TestCorruptOwnSnapshot, TestCorruptReceivedSnapshot
//     and TestRejectedSnapshot.
//   - A second transfer to a lagging member can block forever, and the leader then rejects all requests,
//     also in later terms. Issue 696; transfer.go; TestTransferToLaggingMember,
//     TestTransferWhileReplicationSleeps, TestOneTransferAtATime and TestStuckTransfer.
//   - A TimeoutNow request has no term, so a delayed one deposes a later leader. transfer.go;
//     TestLateTimeoutNow.
//   - Many calls of VerifyLeader fill a queue, and the heartbeats then wait for the main loop.
//     probe.go; TestReadsDuringWrite.
//   - Some futures never complete after a shutdown. guards.go; TestShutdownCompletesFutures.
//   - BootstrapCluster takes two writes. After a crash between them, the member has no membership and
//     cannot be bootstrapped again. store.go; TestCrashDuringBootstrap.
//
// # Upgrading the library
//
// This command removes one guard at a time, and checks that its test then fails:
//
//	go test ./cluster/internal/raftguard -run TestMutants -mutants
//
// If a mutant survives with a newer library, that guard is no longer needed. The guards on received
// requests and on sent ones must stay while a cluster can have members with the older library.
package raftguard
