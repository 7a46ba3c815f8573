// Package replica implements the replication protocol for one copyset on one chunkserver. [Core] is
// a state machine that takes events and returns effects. It has no goroutines, clock, randomness or
// I/O; a shell around it provides those. The simulator in this package's tests therefore drives the
// production code through thousands of schedules.
//
// # Roles
//
// The metadata servers agree by consensus on a copyset's configuration, a [chunk.Copyset]: its
// members and its primary, numbered by an epoch. Within a configuration the primary orders all
// operations. It assigns each the next LSN, and journals it while sending it to the other members.
// An operation is committed, and acknowledged, once it is durable on every in-sync member,
// including the primary. Each in-sync member alone therefore holds every acknowledged write. A
// syncing member receives the same stream, but commits do not wait for it. Other members do not
// participate.
//
// Writes require the configuration's write minimum of in-sync members. With three replicas it is
// two, so that no acknowledged data depends on one disk. With fewer it is one. That cannot split the
// copyset: a primary commits without a member only under a configuration in which that member is
// not in sync, and such a member cannot become the primary. Fences and purges are always accepted
// with one in-sync member, because losing them loses no data. Flattens need two, unless the copyset
// has only one replica.
//
// The primary serves reads. A store shows applied operations, which may be uncommitted and
// could still be lost with this chunkserver. So the shell reads first and then submits a [Read],
// whose reply is delayed until everything the read may have seen is committed.
//
// A trim that would change nothing is not ordered. The primary orders a no-op in its place ([Omit]),
// so that it acknowledges such a trim only if it could acknowledge a write.
//
// A volume has one writer at a time, and each operation carries that writer's token. (The primary's
// shell also issues writes of its own to move blocks between layers.) The primary rejects tokens
// below the largest that it has ordered. Tokens are part of the history, so once an OpFence with a
// larger token is committed, earlier writers are fenced in all later epochs. Their reads are
// rejected too, because an old view would expose later changes to the volume. Once a volume is purged,
// a fence for a range of IDs replaces its token (package rangefence).
//
// # Local reads
//
// A client may read from an in-sync secondary on its own machine ([LocalRead]). That member has
// applied every operation that was committed in its epoch or before. It rejects a read of blocks that
// have an entry above its commit point, so it shows nothing that can still be lost, and it checks the
// token like the primary. But it cannot know that it has been dropped, or that its disk has lost
// entries. The client therefore follows these rules (package volume):
//
//   - It reads locally only in the newest epoch that it knows. That covers its own writes, because each
//     was acknowledged in an epoch that it named.
//   - It first needs the primary's reply to a read in that epoch. A primary serves only after it has
//     verified the history of every in-sync member.
//   - It needs another such reply after its view has changed. The new view may rely on a flatten that
//     was committed after the secondary was dropped.
//   - It needs a recent heartbeat from the metadata leader. A replaced writer that is cut off together
//     with its secondary would otherwise read stale data forever.
//
// A secondary learns the commit point with the next entry or tick, so it would reject reads of blocks that
// were just written. The primary therefore acknowledges each write with its commit point, and the client
// passes that on with its local reads in the same epoch ([Committed]).
//
// # Epochs
//
// A new epoch begins when the metadata leader commits a configuration and sends it to any member
// ([Configure]). A member that learns of a configuration durably promises to reject smaller epochs
// and notifies the new primary ([Appoint]), which probes the other members. Only a primary that is
// the sole in-sync member must receive the configuration from the leader itself.
//
// Any in-sync member can become the primary. The histories of in-sync members differ only in
// length, and an entry that only some of them have was never acknowledged. A probed member sends
// the entries that the primary is missing, then reports where its history ends, and the primary
// sends it the entries that it is missing. For this, every member keeps the entries above the
// commit point in memory. The primary serves nothing until all in-sync members have replied and the
// whole history is durable on each. Entries are never rolled back.
//
// A member may contradict itself, by missing entries that it acknowledged or having entries that it
// cannot have. Such a member is reported as a suspect, even if it is the primary, and the copyset
// waits for a configuration without it.
//
// After a metadata restore it is unknown which members are in sync. The leader then asks every
// member where its history ends and makes it reject all earlier epochs ([Seal]). The primaries record
// whether the history has changed since, so that another restore can undo this one ([Core.Resumption]).
//
// No state of an old epoch survives into a new one: pending requests are rejected, acknowledgments
// are counted from scratch, and a primary that keeps its role probes again.
//
// A restarted process does not participate until a configuration names its new incarnation, so it
// never resumes an epoch whose state it has partly lost.
//
// # Resync
//
// A member that was down may have any content and a diverged history, or nothing. A configuration
// marks it as syncing, and the primary resyncs it while operations continue:
//
//   - The primary puts the member on the stream ([Tokens], then [Reset]). The member abandons its
//     history for one that continues after LSN R, the end of the primary's, and receives every
//     later entry. It never receives entries up to R; it pulls their effects.
//   - The member's shell ([Core.Pulling]) compares the parts that may differ with the primary's, as
//     package resync directs. Both stores first apply all earlier operations ([Settle]). For each
//     range the primary's shell takes a [Hold], which blocks writes to the range until [Release]
//     sends a copy of the differences. The copy is ordered in the stream, so it includes the
//     effects of all earlier entries and undoes no later one.
//   - Until then the member applies entries to possibly stale content. That is harmless for writes
//     and zeros, but the effect of a flatten or purge depends on the existing content. The primary
//     rejects flattens while any member is syncing. If it inherits one from another in-sync member,
//     it restarts the syncing member's stream after that entry.
//   - Purges cannot wait, because space must be freed however long a resync takes. The member may
//     free the wrong blocks, so it compares the chunk again unless it was already identical. No
//     range of the chunk is held until the member has executed the purge; otherwise blocks that it
//     is about to lose would compare as equal.
//   - When the member is complete it tells the primary ([Need]), which from then on commits nothing
//     without it. The primary orders a no-op, the milestone, so that the member contradicts itself
//     if its disk loses the pulled data. Once the milestone is committed, the member is synced. The
//     primary reports this ([Core.Report]), and the metadata leader marks the member in sync in a
//     later configuration. The leader may already have done so at any moment, so only a new
//     configuration releases a synced member.
//
// Each new connection from the primary to the member starts a new round. A member that is not yet
// synced restarts its stream and its comparison, and is no longer needed. This is cheap, because
// identical blocks are not sent. A synced member continues its history like an in-sync member.
// Messages of other rounds are dropped.
//
// A syncing member must not slow the copyset much. Operations wait if it falls too far behind, but
// after a few ticks without progress its stream is ended and it is reported as lagging, so that the
// leader takes it out. An in-sync member that stalls operations is reported too. It remains needed
// until the leader acts, and new operations are rejected instead of queued. A primary whose own
// disk stalls reports itself, and another member takes over.
//
// A store knows the LSN up to which its content matches the history: its commit point when it was
// last in sync. Parts that neither side has changed since are not compared. [Effects].Trust tells
// the store when its content is trustworthy again. An interrupted resync leaves a mix of old and
// new content, so the next one must not trust more than this one did, whatever the configuration
// says ([Core.Doubt]).
//
// An out member keeps its replica, intact as of when it was last in sync, as a last resort if all
// others are lost. But if its disk is full of data that the others have since trimmed or purged, it
// could never be resynced. So it may free that data ([Shed]) while two other members are in sync.
// Doing so abandons its history: the remaining content matches no LSN and is useful only as a base
// for a resync. With only one member in sync, it keeps everything until it is resynced.
//
// # Current members
//
// When one of the last two in-sync members of three replicas fails, writes are blocked until another
// member is resynced. The primary cannot serve a resync while it waits for the failed member, so the
// leader takes that one out. But no write is acknowledged without it, so the leader marks it as
// current ([chunk.Member]), until the first configuration that permits writes (current.go).
//
//   - While any member is current, the primary commits nothing. It acknowledges fences and purges once
//     they are durable, and keeps them in its tail, up to a bound. It rejects reads of blocks that have
//     an uncommitted write, and all reads through a volume that has an uncommitted fence.
//   - If the primary fails too, the leader makes a current member the only one in sync. That member has
//     every committed entry. The configuration lists the fences that it may have missed, and it orders
//     them before it serves. The leader repeats the purges. The other members abandon their histories
//     when they are resynced, as they do with any uncommitted entries.
//   - If a current member returns to a running primary, it catches up without a resync, and so stays
//     complete throughout. The one with the shorter history receives the other's entries. The member
//     is then needed, and reported as synced. If each has entries that the other lacks, the primary
//     reports the member as diverged, and leaves it alone.
//   - A metadata restore continues from the complete history that ends in the latest epoch. That may be a diverged
//     one whose resync has not begun. It has every acknowledged write, but it may lack an unacknowledged one
//     that a read has shown. The store of a member that has committed that write then trusts none of its content.
//
// # Accepted losses
//
// If all in-sync members are lost, an operator can continue the copyset from a stale or an empty
// replica. The history then forks, and the invariants below hold for the new branch. The configuration's
// [chunk.Loss] fences all earlier writers, and makes the data of an empty replica unreadable instead
// of zero. The new primary records the loss in the history before it serves, so that it survives a
// metadata restore. The other members keep their replicas, which may have the last intact copy of a block, and are
// resynced as after any fork. They discard them only if the copyset was recreated empty (loss.go).
//
// # Forks
//
// The history also forks if the drives of all in-sync members lose their last flushed writes, and no one notices. A
// member that returns later then has committed entries whose LSNs denote other operations on the primary.
//
// Each primary therefore begins its entries with a mark ([Core.MarkTerms], package ancestry). When a store applies a
// [Reset], it compares the marks of both histories. Unless they prove that its commit point is in the primary's history,
// it distrusts the replica until that is in sync again, and the resync compares the digests of all layers.
//
// # Corrupt entries
//
// After a restart, a store may find that an entry above its commit point is corrupt. The entry may have been
// acknowledged, so it stays in the history, and the member takes part as usual. Reads of its corrupt
// blocks fail until they are repaired. But the member never sends that entry (corrupt.go).
//
// If an in-sync or current member needs the entry, it was never acknowledged. The member with the corrupt
// entry then disqualifies itself. It is reported as a suspect, the copyset continues without it, and a resync
// replaces the blocks. So the corruption does not spread to replicas that have an intact older version.
// This assumes that the other member's disk has kept what it acknowledged. If it has not, and no third member is
// in sync, only the leader's record of positions can reveal the loss. Otherwise the history forks.
//
// # Gaps
//
// A replica has a gap ([chunk.Gap]) if its store has lost journal records: a corrupt one, or all since some point.
// It may then lack acknowledged operations. If a configuration lists it as in sync or current, it disqualifies
// itself. It serves no reads, supplies no entries and reports no position, and its reply to a [Seal] has the gap.
//
// A resync ends the gap only when the member has pulled everything ([Complete]), and before commits require it. So an
// interrupted resync leaves the gap, and a member that is reported as synced has none (gap.go).
//
// The only other way to end a gap is an accepted loss, which makes the member the only one in sync. A replica that has
// lost its journal may also have lost the record of an earlier accepted loss, and would take that for a new one. The
// leader therefore names its process as in sync only after a resync or a new acceptance.
//
// # Invariants
//
//  1. An in-sync member's history is a prefix of the primary's.
//  2. Committed operations are durable, as entries or as their effects, on every in-sync member, on
//     every current member, and on every member reported as synced.
//  3. An epoch and an LSN identify one operation, and only that epoch's primary assigns them.
//  4. After promising an epoch, a member accepts, acknowledges and serves nothing under a smaller
//     one, even after a restart.
//  5. Once a token is ordered, its volume accepts no smaller one.
//  6. A read reflects every operation acknowledged before it began, and none that can still be
//     lost. A fenced writer may miss some, but sees none from a later writer.
//  7. In-sync members with the same history have the same content, however they obtained it.
//  8. Commits wait for a syncing member only once it is needed, and it never counts toward the
//     write minimum.
//  9. A local read satisfies invariant 6, and reflects every operation that its view relies on and that
//     the primary had committed when it replied to that view.
//
// # The shell
//
// The shell calls [Core.Step] with one [Event] at a time, and executes the [Effects] before the
// next call. Its connections may lose messages when they break, delay them, or redeliver messages
// from an older connection. They must not lose one message and deliver a later one without a
// [PeerUp] at the sender. The shell identifies members reliably, and bounds the client requests in
// flight, which bounds the tail.
package replica
