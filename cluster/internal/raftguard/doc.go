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
//   - The library continues, or panics, after a failed write. store.go and pending.go; TestFailedWrite and
//     TestFailedWriteOfMembership.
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
//   - The main loop waits for the disk. If that hangs, a leader cannot step down, and no member learns of a new
//     leader. resign.go; TestResign and TestLeaderDuringWrite.
//   - The replication to a member that has returned sleeps for up to ten seconds, and the library does not
//     report that. catchup.go; TestCaughtUp.
//   - A follower looks for its leader only every one to two election timeouts. So it can take three to notice
//     a dead leader, and two to start a new cluster. silence.go; TestSilentLeader.
//   - A candidate asks a member that was down again only after one to two election timeouts, which delays
//     a cluster whose members start one by one. silence.go; TestPreVoteIsRepeatedAtTheStart.
//   - After failed heartbeats, a leader pauses for over half an election timeout, so a member that starts
//     waits that long for it. probe.go; TestStaggeredStartWaitsForNoElectionTimeout in package cluster.
//   - An idle leader reports a commit to its followers only after 50 to 100 ms. notice.go; TestShareCommit.
//   - Some futures never complete after a shutdown. guards.go; TestShutdownCompletesFutures.
//   - BootstrapCluster takes two writes. After a crash between them, the member has no membership and
//     cannot be bootstrapped again. store.go; TestCrashDuringBootstrap.
//
// # The leader writes while its followers do
//
// The library stores an entry on the leader before it sends it, so a command would wait for two disks in a
// row. Section 10.2.1 of the Raft thesis lets the two writes overlap. Here, the leader's StoreLogs returns at
// once, and a goroutine writes the entries in order (pending.go). Until they are durable they are pending: the
// library reads them from memory and counts them as stored, but a power failure loses them.
//
// That is safe, because the leader commits no pending entry, and no member acknowledges one:
//
//  1. Entries are pending only at a leader whose membership has another voter. Each majority then includes a
//     follower, so the library commits an entry only after a follower's acknowledgment. A sole voter writes
//     synchronously. TestSynchronousWrites.
//  2. The transport withholds each acknowledgment until the leader's copy is durable, and releases none after
//     a failed write. It refuses pipelines, whose replies it would not see. A snapshot's acknowledgment needs
//     no wait, because a snapshot has only committed entries. TestCommitWaitsForLeader and TestFailedPendingWrite.
//  3. A change of the membership waits for the pending entries, and is synchronous. So the membership of step 1
//     holds for as long as an entry is pending. TestSynchronousWrites.
//  4. Storing a term, a vote or other entries, truncating, and replacing the log with a snapshot first wait for
//     the pending entries. So the disk gets the main loop's writes in order, and a crash loses only the last
//     ones. TestWritesWaitForPendingEntries.
//  5. A deposed leader acknowledges entries only once they are durable. It votes and campaigns only in a later
//     term, which it stores first, so it never compares logs for a vote while entries are pending. A pre-vote
//     may count them, but binds no member. TestDeposedLeaderWaits.
//
// So a committed entry is durable on a majority that includes the leader, and a member applies only entries
// that its disk has. Snapshots, compaction, backups and the other readers of the Disk use only applied entries.
//
// One state is new: after a crash, a leader may lack entries of its own term that followers have. They are not
// committed, and a later leader keeps or overwrites them like any others. The member cannot create different
// entries with the same index and term, because its term was durable before it led, and it never leads that
// term again. The messages are unchanged, so the other members may run any version.
//
// Heartbeats and probes never wait, so a slow disk causes no election and delays no read. If a write hangs, the owner
// of the Disk may call [Guards.Resign], and must eventually fail the Disk. In both cases the library gets no more
// acceptances, and the leader steps down. TestSlowPendingWrite, TestResign and TestHungPendingWrite.
//
// # Upgrading the library
//
// This command removes one guard at a time, and checks that its test then fails:
//
//	go test ./cluster/internal/raftguard -run TestMutants -mutants
//
// If a mutant survives with a newer library, that guard is no longer needed. The guards on received
// requests and on sent ones must stay while a cluster can have members with the older library.
//
// Also check that the newer library learns of a follower's entries only from the replies to AppendEntries and
// InstallSnapshot, and that only its main loop appends. The pending entries depend on both.
package raftguard
