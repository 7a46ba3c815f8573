// Package store keeps one chunkserver's chunks in one directory. It applies the operations of
// copysets and serves reads; networking and replication are the caller's concern.
//
// It builds on five packages, each of which documents its own invariants:
//
//   - journal: the write-ahead log
//   - layer: the metadata of layers, and the location of each block of a view
//   - files: the files that hold the blocks
//   - slots: the allocator for 256 KiB writes
//   - vfs: the file system interface, and the handling of a full disk
//
// This package applies operations in journal order, takes checkpoints, and scrubs.
//
// Small reads go through the page cache without blocking a thread (reader.go). Whole parts are
// written to slots, and read from them, with O_DIRECT (slotwrite.go, read.go).
//
// A flatten puts the blocks that a clone reads from its parent into the clone's layers 0 and 1.
// Frozen layers do not change, so layer 0 can be a hard link to the parent's file, and the file
// system does the reference counting (flatten.go, files/share.go).
//
// Deleting snapshots leaves layers that no view distinguishes. The store reports such chunks and
// plans a merge (merge.go, layer/merge.go). The primary orders the resulting writes and purge like
// any other operations, so all replicas stay identical.
//
// # Durability
//
// The operations of all copysets go to one journal with their data, and one synchronous write
// acknowledges many of them. Whole parts are the exception: their data is written once, to free
// slots, before the entry (slotwrite.go). Durable operations are applied to the layers, at first in
// memory (files/unwritten.go). A checkpoint syncs the layer files, saves their metadata in a
// database, and advances the start of the journal. Open replays the journal from there. Operations
// are physical redo records: replay is idempotent, even on files that already have some of their
// effects.
//
// The invariants, and the code that enforces them:
//
//   - A slot matches its entry for as long as a replay or a lagging member can need it. Replay
//     applies only the metadata of such entries.
//   - Layer files are written only from durable entries, so replay rewrites any block that is
//     newer than the database.
//   - Metadata is saved as of one journal position, after all files written up to that position
//     are synced (checkpoint.go).
//   - Nothing is punched or deleted until the metadata that stops referencing it is durable,
//     because a replayed flatten may have to copy it (checkpoint.go, free.go).
//   - A segment is freed only when a checkpoint covers it and each of its entries is committed or
//     copied to the end of the journal. Entries that other members may have missed can therefore
//     always be resent (tail.go).
//   - State that a killed process left only in the page cache is synced before recovery relies on
//     it (readFormat, syncMeta, files.Set.Settle, package journal).
//   - A journaled record can be applied, and a store can open and delete data, even if other
//     programs have used the disk's last byte and inode (vfs.Reserve, Store.ready).
//   - After a failed write or fsync nothing is acknowledged, because the kernel may have dropped
//     the dirty pages (Store.fail).
//   - All blocks are scrubbed periodically, so that corruption is repaired while another replica
//     is intact (scrub.go, repair.go).
//   - Data copied by a resync is journaled in order with the operations, and counts as changed by
//     the latest of them (resync.go).
//   - A block is returned only if it matches its checksum, which is stored in the metadata and
//     mixed with the block's address (layer.Place). A flatten copies checksums instead of
//     recomputing them.
//   - The metadata, not the size of the slot file, determines which slots are in use
//     (Store.restoreSlots).
//
// # Directory
//
//	format                          identity and format version       format.go
//	lock                            flocked while the store is open
//	meta.db                         the last checkpoint               meta.go
//	journal/<number>.seg            journal segments                  journal/segment.go, record.go
//	journal/<number>.free           spare segments
//	layers/<volume>/<chunk>.<seq>   blocks                            files/names.go
//	slots                           whole parts                       files/slots.go
//	layer.tmp, layer.shared         while a shared file is copied     files/share.go
//	reserve/<number>                ballast, deleted on ENOSPC        vfs.Reserve
//
// # Limits
//
//   - Corruption of the journal's last batch looks like a torn write. Only the other members can
//     detect it: the history then ends before the commit point that they know.
//   - The same holds if the newest segments are all deleted, including the preallocated one. Any
//     other missing or truncated segment that replay needs is detected.
//   - A volume's tokens are retained permanently, even after the volume is purged.
//   - Writes that are not whole parts are written twice, to the journal and to the layer. Writing
//     them once would take two disk round trips.
//   - A slot is evacuated when three quarters of it have been overwritten. Until then a part uses
//     up to 1.75 times its size.
//   - btrfs never writes in place, so even the preallocated journal needs free space. If other
//     programs fill such a disk, the store stops until space is freed.
//   - Layers share only whole files. If a clone inherits a chunk from several layers, the blocks
//     outside the main layer are copied. Sharing is lost in a resync, and in a copy of the
//     directory that does not preserve hard links.
//   - A purge of a chunk is one step, which takes a few milliseconds with a thousand snapshots. So
//     is dropping a copyset: no other record is applied while its layers are removed from the
//     metadata.
//   - Every read verifies checksums, even from the page cache. For a cached 1 MiB read, that takes
//     longer than the read itself.
package store
