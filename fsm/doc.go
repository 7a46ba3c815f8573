// Package fsm stores the metadata of a cluster as a deterministic state machine on bbolt.
// It has no consensus, clock or randomness of its own. The same log always produces the same state,
// however it is split into batches.
//
// # Overview
//
// Paths name directories and volumes. Both get their IDs from one counter, and an ID is never
// reused. Data is written at the volume's current sequence number. [CreateSnapshot] freezes that
// number and advances to the next, [Recover] continues the volume from an older lineage of numbers,
// and [Clone] creates a volume whose reads fall through to a snapshot (see package chunk). None of
// them touches data. The leader finds the remaining work in the state ([State.Flattening],
// [State.Purges], [State.OldestTrash], [State.Swept]) and reports completion with a command, so no
// work is lost in a failover.
//
// A deleted volume stays in /RecycleBin until it expires. It is then purged: it loses its path, and
// its record is removed after its last chunk. A deleted snapshot keeps its name until its data is
// purged, and stays readable for clients that have it open.
//
// # The path of a save
//
//  1. [BeginDraft] resets an image volume's head to its newest image, and gives the job a reservation
//     that expires, the draft (draft.go).
//  2. The job renews the draft and writes through it, at once or in one upload at its end. Nothing
//     else can open the head or take a snapshot of it (image.go).
//  3. The leader refuses a draft whose upload is not declared complete (localwrites.go), and cuts the
//     writer. [SaveDraft] then takes the snapshot, shares it, ends the draft and deletes old images.
//  4. The leader fences the writer, however the draft has ended. The command that records the fence
//     resets the head to the newest image, and a purge frees the unsaved writes (imagehead.go).
//
// Deleting the newest image resets the head too (imagedelete.go). Two heads are not reset, because
// each may be the only copy of saved content: the head after a restore of the metadata (doubt.go), and
// a head that keeps the content of the deleted last image. Even an emptied head of a clone sees layers
// 0 and 1, which a flatten fills (flattenlayer.go).
//
// # Invariants
//
// [FSM.Check] verifies the following, and every test ends by calling it.
//
//   - A clone's parent snapshot exists and is not being deleted.
//   - A view spans at most chunk.MaxDepth volumes.
//   - A volume has one writer or any number of readers. The same holds for its reservations.
//   - A volume in the recycle bin has no attachments, no reservations, no user snapshots and no live clones. A
//     volume that is being purged has no snapshots at all.
//   - The only reservation of an image volume's head is its draft.
//   - A hidden snapshot has at least one clone or reader.
//   - Only live user snapshots of live volumes are shared.
//   - [State.Purges] finds all garbage, and no view references that garbage.
//   - A path has at most one clone task and one recover task.
//   - Every copyset ID is in one range, and a volume's range belongs to its pool.
//   - All indexes and counts agree with the records (see index.go).
//
// # Rules for commands
//
// A command validates its arguments, then existence, then ownership, then state. An [*Error] undoes
// all its changes (atomic.go), and names another user's object only as the command did.
// Commands are idempotent: repeating one that took effect returns the same result,
// unless that would pass old data for new (repeat.go). A copy that arrives after other commands needs [Once].
// Paths and names are only keys, and are never used as file names.
//
// Servers of different versions may apply the same log, so a new command, field or effect requires
// a new format (see format.go).
//
// # Files
//
// Only fsm.go and the files of the subject Storage may import bbolt, and format.go writes the first record of
// a new file. All other code reads and writes records through record.go, index.go and table.go. That way, each access
// verifies its checksums, and also works on the in-memory state of a [Trial].
//
//   - The log: fsm.go, command.go, commandcodec.go, trait.go, admit.go, format.go, errors.go, entryerror.go, atomic.go, history.go, trial.go, observe.go, interrupt.go
//   - Storage: gunzip.go, database.go, pending.go, compact.go, file.go, backup.go, statesize.go, bucket.go, roots.go, counters.go, checksum.go, seal.go, verify.go, indextree.go, check.go, checkindex.go, longlist.go, state.go
//   - Records and indexes: table.go, undolog.go, record.go, index.go, storedindex.go, storedcounts.go, total.go, digest.go, wording.go, codec.go, copysetcache.go
//   - Idempotency keys: once.go, receipt.go, receiptstore.go, receiptindex.go, birth.go, repeat.go
//   - Names: path.go, name.go, directory.go, owned.go, label.go, chown.go
//   - Volumes: volume.go, size.go, content.go, mark.go, encryption.go, persistentvolume.go, limit.go
//   - Snapshots: snapshot.go, snapshotlimit.go, lineage.go, hold.go, protection.go, schedule.go, scheduletime.go, prune.go, group.go, membership.go, recover.go, undo.go
//   - Clones: clone.go, clonerepeat.go, reset.go, flattenlayer.go, children.go, dependents.go, family.go, share.go, guestclone.go, task.go, taskfilter.go
//   - Image volumes: image.go, imagehead.go, imagedelete.go, imageguests.go, imagekeep.go, draft.go, localwrites.go, doubt.go
//   - Deletion: trash.go, trashedsource.go, condemned.go, deferred.go, hidden.go, expiry.go, disposable.go, linger.go, obstacle.go, budget.go
//   - Freeing data: garbage.go, erosion.go, purge.go, purgeorder.go, dead.go
//   - Clients of volumes: attachment.go, attached.go, reservation.go, connection.go, download.go, pair.go, key.go
//   - Space: quota.go, provisioned.go, space.go, growth.go, use.go, copy.go
//   - Moves: move.go, movejob.go, movestep.go, moverepair.go, moveswap.go, tombstone.go
//   - Backups of volumes: lastbackup.go, standby.go, activation.go, backupjob.go, backuprun.go, runner.go
//   - Replicas: chunkserver.go, pool.go, range.go, spread.go, copyset.go, current.go, position.go, rebuild.go
//   - Disasters: revive.go, acceptance.go, aftermath.go, unfenced.go, liveness.go, mismatch.go, loss.go, unreadable.go
//   - The cluster: settings.go, address.go, clock.go, server.go, node.go, nodejob.go
//   - Credentials: token.go, manager.go, tenantvolumes.go, suspension.go, login.go, machine.go
//   - Users: user.go, username.go, userdeletion.go, userpurge.go
//   - Events: event.go, eventrepeats.go, activity.go
package fsm
