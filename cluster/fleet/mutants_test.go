package fleet_test

import (
	"testing"

	"github.com/localsnap/localsnap/integration/mutants"
)

// TestMutants shows what TestCluster can see.
func TestMutants(t *testing.T) {
	mutants.Hunt{Test: "TestCluster", Args: []string{"-schedules", "10000"}}.Catch(t, decisionMutants)
}

var decisionMutants = []mutants.Mutant{
	// Faults that there were.
	{Name: "place copies without knowing machines", File: "spread.go",
		Old: "if s.host != \"\" && s.host == other.host {", New: "if false && s.host == other.host {",
		More: []mutants.Edit{{Old: "if s.zone != \"\" && s.zone == other.zone {", New: "if false {"}}},
	{Name: "go on after a restore when so many chunkservers are known, even if they are down", File: "adopt.go",
		Old: "case len(away) > 0:", New: "case false:"},
	{Name: "give numbers of an earlier restore again", File: "adopt.go",
		Old: "outdone || state.Outdone(past.Promised)", New: "false"},
	{Name: "take a member that contradicts itself for a slow one", File: "decide.go",
		Old: "if i < 0 || !slices.ContainsFunc(members, reliable) {", New: "if _ = reliable; true || i < 0 {",
		More: []mutants.Edit{{File: "reports.go", Old: "if there && !suspected {", New: "if _ = suspected; there {"}}},
	{Name: "let the state's clock follow the leader's", File: "clock.go",
		Old: "f.clock.shown + uint64((f.Ran(now) - f.clock.ran).Microseconds())", New: "max(f.kept, uint64(max(0, now.UnixMicro()-1e15)))"},
	{Name: "purge nothing while a member is syncing", File: "../../chunkserver/replica/sync.go",
		Old: "return p.rechecks", New: "return false"},
	{Name: "give up who may have the last copy without saying so", File: "../../api/doctor/chunkservers.go",
		Old: "remove.GivesUp = true", New: "remove.GivesUp = false"},
	{Name: "let a copy that is out never hear of purges", File: "../../chunkserver/resync/room.go",
		Old: "return rejected || r.left.Admit(r.minFree) != nil", New: "return rejected && false"},
	{Name: "end attachments one after the other, with fences to all copysets, without an end", File: "../lease/task.go",
		Old: "a.Session == uuid.Nil {", New: "a.ID > 0 || a.Session == uuid.Nil {",
		More: []mutants.Edit{{File: "../lease/lease.go", Old: "if l.endings[a.ID] != nil {\n\t\t\tcontinue", New: "if len(l.endings) > 0 {\n\t\t\tcontinue"}}},
	{Name: "count absence from zero", File: "watch.go",
		Old: "if since := f.metadata(id).Away; since != 0 {", New: "if since := f.metadata(id).Away; since != 0 && f == nil {"},
	{Name: "try again and again who can't keep up", File: "reports.go",
		Old: "r.length = min(2*r.length, maxBackoff)", New: "r.length = minBackoff"},
	{Name: "take in disks of another cluster", File: "admit.go",
		Old: "case cluster != \"\" && cluster != state.Settings().Cluster.String():", New: "case false:"},
	{Name: "say for ever that a disk was damaged", File: "../../api/doctor/damage.go",
		Old: "left, damaged = s.Left, s.Suspect", New: "left, damaged = s.Left, c.Damaged > 0"},
	{Name: "keep trimmed parts on a full disk", File: "../../chunkserver/resync/survey.go",
		Old: "b.stale.Parts = append(b.stale.Parts, part)", New: "_ = part"},
	{Name: "keep the address of a duplicate that has exited", File: "admit.go",
		Old: "if outdated || s.Chunkserver.Incarnation != known.Incarnation {", New: "if outdated {"},
	{Name: "count a chunkserver as dead because its duplicate is", File: "watch.go",
		Old: "if f.outlived(s) {\n\t\tf.activate(s)", New: "if f.outlived(s) {\n\t\tf.sessions[s.Chunkserver.ID] = s"},
	{Name: "keep the session of a silent duplicate", File: "watch.go",
		Old: "current == nil || current != s && f.Silent(s.lastContact, current.lastContact) > silenceTimeout", New: "current == nil"},
	{Name: "admit the duplicate of a live chunkserver", File: "admit.go",
		Old: "if s.Said.Store != said.Store ||", New: "if true ||"},

	// Copies and rollbacks.
	{Name: "count an older copy as in sync", File: "position.go", By: "TestRollbackOfAll",
		Old: "return (m.State == chunk.InSync || m.Current) && s != nil &&", New: "return false && s != nil &&"},
	{Name: "trust the other replicas of an older copy", File: "position.go", By: "TestRollbackOfUnrecordedWrites",
		Old: "&& f.hasTrusted(config)", New: "&& false"},
	{Name: "keep positions only in the leader's memory", File: "position.go", By: "TestRollbackOfAll",
		Old: "if len(p.pending) == 0 ||", New: "if true ||"},
	{Name: "rearrange a copyset that has no current replica", File: "plan.go", By: "TestRollbackKeepsSurplusReplica",
		Old: "case o.held(config) && !config.HasCurrent(),", New: "case false,"},
	{Name: "admit an older copy while its original restarts", File: "admit.go", By: "TestRollbackAtOtherAddress",
		Old: "if cs.Address == said.Address ||", New: "if true ||"},
	{Name: "keep the original out for its older copy", File: "admit.go", By: "TestRollbackAtOtherAddress",
		Old: "if f.outdated(id, s.ends, anyMember) &&", New: "if false &&"},
	{Name: "admit chunkservers that are newer than the metadata", File: "admit.go", By: "TestRollbackOfMetadata",
		Old: "case cluster != \"\" && (state.Rejected(", New: "case false && (state.Rejected("},
	{Name: "move replicas to their class at any cost", File: "spread.go", By: "TestSpreadSurvivesChangeOfClass",
		Old: "(m.spread >= 0 || p.narrowingAccepted(config, machines))", New: "true"},
	{Name: "trade machines for zones", File: "spread.go", By: "TestSpreadSurvivesChangeOfZone",
		Old: "if machines < p.machines(config.Members) {", New: "if false {"},

	// Who is taken in.
	{Name: "talk to callers of another cluster", File: "../../chunkserver/wire/hello.go", Old: "case h.Cluster != cluster:", New: "case false:"},
	{Name: "answer in the place of another chunkserver", File: "../../chunkserver/wire/hello.go", Old: "case h.Callee != 0 && h.Callee != self:", New: "case false:"},
	{Name: "count only chunkservers with copies after a restore", File: "admit.go",
		Old: "r.Copies = past.Copies > 0 || cluster != \"\" && !known", New: "r.Copies = past.Copies > 0"},
	{Name: "forget at once who was not taken in", File: "admit.go", Old: "const strangerExpiry = 10 * time.Second", New: "const strangerExpiry = 0"},
	{Name: "advise to start what runs with another disk", File: "../../api/doctor/install.go",
		Old: "case runs[c.Address]:", New: "case false:"},

	// What doctor says.
	{Name: "advise to start what runs with a certificate that has ended", File: "../../api/doctor/install.go",
		Old: "case e.ended(c.Address):", New: "case false:"},
	{Name: "find nothing wrong where members can't reach each other", File: "../../api/doctor/network.go",
		Old: "if len(others) == 0 {", New: "if len(others) >= 0 {"},

	// Snapshots, clones and damage.
	{Name: "free what only snapshots have", File: "../../fsm/volume.go",
		Old: "if !s.purgeable(snap) {", New: "if false && !s.purgeable(snap) {"},
	{Name: "roll back, and go on with the same number", File: "../../fsm/recover.go",
		Old: "v.Seq++\n\tv.Lineage, v.Size", New: "v.Lineage, v.Size"},

	// Who is in sync, and who has copies.
	{Name: "wait for members that have failed", File: "decide.go",
		Old: "case seen.standing == failed:\n\t\tm.State = chunk.Out", New: "case false:\n\t\tm.State = chunk.Out"},
	{Name: "never mark a member synced", File: "decide.go",
		Old: "return r.Epoch == config.Epoch && slices.Contains(r.Synced, id)", New: "return r.Epoch > config.Epoch"},
	{Name: "never start a resync", File: "decide.go",
		Old: "case m.State == chunk.Out && there && !rests && !o.preservesSuspect(config, m.Chunkserver):", New: "case false && rests:"},
	{Name: "name who is in sync as it was before a restart", File: "decide.go",
		Old: "m.State == chunk.InSync && seen.standing == present {", New: "false && seen.standing == present {"},
	{Name: "leave a copyset that is short as it is", File: "plan.go",
		Old: "if next, ok := p.unblock(config); ok {", New: "if next, ok := p.unblock(config); ok && false {"},
	{Name: "keep members that are not needed", File: "plan.go",
		Old: "if surplus := p.leaving[config.ID]; len(surplus) > 0 {", New: "if surplus := p.leaving[config.ID]; false {"},
	{Name: "never replace a member that stays down", File: "replace.go",
		Old: "case seen.away, seen.draining,", New: "case seen.draining,"},
	{Name: "make a primary of who misses others", File: "plan.go",
		Old: "|| seen.disk.demoted || o.missing(config, m.Chunkserver) > 0 {", New: "|| seen.disk.demoted {"},
	{Name: "name who is full as in sync", File: "decide.go",
		Old: "{ return o.chunkservers[m.Chunkserver].full })", New: "{ return false })"},
	{Name: "make a primary of who is slow", File: "plan.go", Old: "|| seen.slow ||", New: "||"},
	{Name: "never balance primaries", File: "plan.go",
		Old: "if len(led[at]) <= len(led[first])-2 {", New: "if len(led) < 0 {"},
	{Name: "decide nothing when a chunkserver has stayed down", File: "decide.go", Old: "s.away == o.away && ", New: ""},

	{Name: "move copies while a member is expected to be back", File: "replace.go", Old: "if len(config.Members)-len(gone) >= p.wanted(config) {", New: "if false {"},

	// What chunkservers are told, and what they compare.
	{Name: "take what was sent for confirmed", File: "fleet.go", Old: "if !confirmed {", New: "if false {"},
	{Name: "never announce new peer addresses", File: "fleet.go", Old: " || s.moves != f.moves {", New: " {"},
	{Name: "compare only what the primary has changed", File: "../../chunkserver/resync/survey.go",
		Old: "t.Fresh | o.Fresh | (t.Parts ^ o.Parts)", New: "t.Fresh"},
	{Name: "keep layers that the primary has not", File: "../../chunkserver/resync/survey.go",
		Old: "appendParts(parts, our.Ref, o.Seq, o.Parts)", New: "appendParts(parts, our.Ref, o.Seq, 0)"},

	// What outlasts a leader, a disk that was full, and a restore.
	{Name: "have the last copy free no space", File: "../../chunkserver/replica/primary.go",
		Old: "case kind == chunk.OpFence, kind == chunk.OpPurge:", New: "case kind == chunk.OpFence:"},
	{Name: "spare room that writes wait for", File: "../../chunkserver/resync/room.go",
		Old: "if awaited {", New: "if false {"},
	{Name: "leave disks as they are that are full of what is gone", File: "blocked.go",
		Old: "if m.State == chunk.Out && !m.Current && p.mayResync(", New: "if false && p.mayResync(", By: "TestPlan"},
	{Name: "try again and again who runs full", File: "decide.go",
		Old: "(seen.disk.evicted || o.refuses(m.Chunkserver, config.ID))", New: "seen.disk.evicted"},
	{Name: "wait for better copies than there will be", File: "adopt.go",
		Old: "case end.Epoch > through && !lost:", New: "case end.Epoch > through:", By: "TestAssemble"},
	{Name: "take unacknowledged writes for a sign of others", File: "../../chunkserver/wire/chunkserver.go",
		Old: "return max(s.Epoch, s.InSync)", New: "return s.Epoch", By: "TestAssemble"},

	// Pools, classes and ranges.
	{Name: "pick candidates from the default class", File: "spread.go", Old: "return p.targets[class]\n", New: "return p.targets[\"\"]\n"},
	{Name: "leave replicas in their old class", File: "pool.go", Old: "return !s.restored && o.chunkservers[id].class != s.class", New: "return s.restored && id == 0"},
	{Name: "move replicas to a restored class unconfirmed", File: "adopt.go", By: "TestRestoredClassMovesNothing",
		Old: " && !p.Unwanted(f.copysets, f.known) {", New: " {"},
	{Name: "apply a restored replica count unconfirmed", File: "pool.go", Old: "return max(s.replicas, config.ReplicaCount())", New: "return s.replicas"},
	{Name: "reuse copyset IDs after a restore", File: "admit.go", Old: "r.End = max(r.End, c.ID+1)", New: "_ = c"},
	{Name: "drop unknown copysets unconfirmed", File: "../../fsm/range.go",
		Old: "Count: int(end - first)}}", New: "Count: int(end - first)}, Epoch: chunk.Epoch(s.Revived() + 1)}"},
	{Name: "never drop retired copysets", File: "fleet.go", By: "TestOnlyMembersAreConfigured", Old: "orphaned(*config) && f.inUse(config.ID) {\n\t\t\tcontinue", New: "orphaned(*config) {\n\t\t\tcontinue"},
	{Name: "let every pool wait for every class", File: "adopt.go", By: "TestRestoredPoolResumesWithoutOtherClass",
		Old: "if cs.Class != p.Class && !slices.Contains(p.Holders, cs.ID) {", New: "if p.Name == \"\" {"},
	{Name: "resume from a class that the pool has left", File: "adopt.go", By: "TestRestoredPoolDoesNotResumeFromStaleClass",
		Old: "return current >= min(p.Replicas, redundant)", New: "return current >= 0"},
	{Name: "never tell a brief member that it has left", File: "pool.go", By: "TestBriefMemberIsToldToLeave", Old: "\t\tf.recordMembers(copysets)\n", New: ""},
	{Name: "wait for the replicas of copysets that never started", File: "adopt.go", By: "TestRestoreBeforeFirstConfiguration",
		Old: "if len(own) == 0 || !p.Restored ||", New: "if len(own) >= 0 || !p.Restored ||"},
	{Name: "start a copyset empty that chunkservers know", File: "adopt.go", Old: "recorded[c.ID] = true", New: "_ = c"},
	{Name: "drop a replica before the primary knows", File: "fleet.go", By: "TestMemberLeavesAfterPrimaryHasConfirmed",
		Old: "return s != nil && s.confirmed[config.ID] >= config.Epoch", New: "return s != nil"},
	{Name: "count a lost chunkserver that returns in place of a missing one", File: "../../fsm/chunkserver.go", By: "TestRestoreDoesNotCountReturnedChunkserver",
		Old: "s.awaitAgain(cs.Store)", New: ""},
	{Name: "ignore capacities", File: "plan.go", By: "TestGrowth", Old: "(d.load + weight) / max(1, d.capacity)", New: "d.load + weight"},
	{Name: "refill a disk that ran full", File: "load.go", By: "TestDiskThatRanFullIsNotRefilledAtOnce", Old: "d.ranOut = s.lastContact", New: "_ = d"},

	// Blocked writes.
	{Name: "blocked: wait until a member would be replaced", File: "watch.go", Old: "patience := min(blockedPatience, f.cfg.ReplaceAfter)", New: "patience := f.cfg.ReplaceAfter"},
	{Name: "blocked: wait for a member that hangs", File: "blocked.go", Old: "o.cutOff(survivor, id) || o.hangs(config, id)", New: "o.cutOff(survivor, id)"},
	{Name: "blocked: wait for the end of a backoff", File: "watch.go", By: "TestBlockedEndsBackoff", Old: "now.Sub(b.failed) < blockedBackoff", New: "true"},
	{Name: "blocked: wait for other rebuilds", File: "spread.go", By: "TestBlockedCopysetOvertakesRebuilds", Old: "return d.unblocking >= maxJoining", New: "return d.busy()"},
	{Name: "blocked: mark no member as current", File: "blocked.go", By: "TestBlockedContinuesFromCurrent", Old: "m.Current = true", New: "m.Current = false"},
	{Name: "blocked: continue without the fences", File: "../../fsm/current.go", By: "TestBlockedContinuesFromCurrent", Old: "if r.Fence != (chunk.Token{}) && r.Copysets", New: "if false && r.Copysets"},
	{Name: "blocked: continue without the purges", File: "../../fsm/current.go", By: "TestBlockedContinuesFromCurrent", Old: "if len(continued) == 0 {", New: "if true {"},
	{Name: "blocked: resync a current member beside another", File: "decide.go", Old: "m.State, m.Incarnation = chunk.Syncing, seen.incarnation", New: "m.State, m.Incarnation, m.Current = chunk.Syncing, seen.incarnation, false"},

	// Machines.
	{Name: "machines: pass over a busy drive", File: "spread.go", By: "TestMachinesKeptByReplacement", Old: "case inSync < min(redundant, p.wanted(config)):", New: "case inSync < p.wanted(config):"},
	{Name: "machines: drop the member on a dead machine", File: "replace.go", Old: "|| p.sharesHost(id, staying) ||", New: "|| true ||"},
	{Name: "machines: take out a full member on the second machine", File: "decide.go", Old: "if o.canContinue(staying) && o.losesSecondMachine(working, staying) {", New: "if false {"},
	{Name: "machines: move all replicas off a full drive", File: "replace.go", By: "TestMachinesLostOnlyAsNecessary", Old: "return after < p.machines(config.Members) &&", New: "return false && after < p.machines(config.Members) &&"},

	// Jobs on nodes and drives.
	{Name: "rebuild the replicas of a node in maintenance", File: "jobs.go", By: "TestJobsMaintenance", Old: "return seen.maintenance &&", New: "return false && seen.maintenance &&"},
	{Name: "narrow a copyset for a removal", File: "spread.go", By: "TestJobsRemovalWaits", Old: "case best.spread < 0 &&", New: "case false &&"},
	{Name: "count a node in maintenance as available", File: "../internal/nodes/safety.go", By: "TestJobsMaintenance",
		Old: "return !v.inMaintenance(n) && !v.restarting(n)", New: "return !v.restarting(n)"},
	{Name: "stop a drive that has replicas", File: "../internal/nodes/steps.go", By: "TestJobs", Old: "d.cs.Draining && d.cs.replicas == 0", New: "d.cs.Draining"},

	// Who keeps volumes.
	{Name: "end an attachment when one copyset refuses its writer", File: "../lease/task.go",
		Old: "func(e Errand) bool { return !e.done }", New: "func(e Errand) bool { return false }"},
	{Name: "refuse only what came before a writer", File: "../lease/task.go",
		Old: "max(a.ID, state.Revived())", New: "max(a.ID-1, state.Revived())"},
	{Name: "give readers the time of writers", File: "../lease/lease.go",
		Old: "silent > wire.ReaderLease {", New: "silent > min(Writer, wire.ReaderLease) {"},
	{Name: "wait for gateways that are gone", File: "../lease/lease.go",
		Old: "!a.ReadOnly && silent > Writer, ", New: ""},
	{Name: "listen to a reader whose time is over", File: "../lease/lease.go",
		Old: "return !l.lost[id]", New: "return true", More: []mutants.Edit{{Old: "if l.lost[g.Run] {", New: "if false {"}}},
	{Name: "leave a volume to a disk whose place another one has taken", File: "../lease/lease.go",
		Old: "if state.Ended(a) {", New: "if false {", More: []mutants.Edit{{Old: "disposed := l.leaseState(now, a), state.Ended(a)", New: "disposed := l.leaseState(now, a), false"}}},
	{Name: "take a leader that was paused for gateways that are silent", File: "../awake/awake.go",
		Old: "return min(now.Sub(heard), now.Sub(p.Since))", New: "return now.Sub(heard)"},
}
