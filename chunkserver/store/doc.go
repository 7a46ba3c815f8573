// Package store keeps one chunkserver's chunks in one directory. It applies the operations of
// copysets and serves reads; networking and replication are the caller's concern.
//
// # Parts
//
// Each part owns its state and its locks, and its package comment states its invariants. The store calls all of them.
// Within this table, a part may use only those in its last column.
//
//	Part                 Job                                                     Uses
//	internal/metadb      the last checkpoint, in index.db                        layout, history, scrub, journal
//	internal/layout      the format file, journal devices, the journal's moves   journal
//	internal/history     each copyset's promise, commit point, trust and tail    journal
//	internal/scrub       the known corrupt blocks, and the scrub's schedule
//	internal/slotwrite   batches of large writes, which go directly to slots     speed, journal, blockspace
//	internal/speed       the drive's costs, and the decisions based on them      writeback, blockspace
//	internal/index       the layers, and each block's location and checksum      blockspace
//	internal/writeback   the buffer for small writes                             blockspace
//	journal              the write-ahead log                                     blockspace
//	internal/blockspace  the files that hold blocks, and their allocator
//
// Below them are vfs, which is the file system interface and handles a full disk, and internal/kv, which adds checksums
// to bbolt. No part imports the store. A part that must call it, for example to stop it, gets functions for that from
// its caller; see layout.Env.
//
// This package applies operations in journal order, takes checkpoints, compacts, and runs the scrub's passes. Those
// share their state, so they stay together. Open converts a directory of formats 4 to 6 (import.go), which it reads with
// packages layer and files.
//
// # Writes
//
// The operations of all copysets go to one journal with their data, and one synchronous write
// acknowledges many of them. Their index records are prefetched meanwhile. A durable operation is
// applied in memory. Its blocks are written back in batches, sorted by position and packed into
// slots (writeback.go). A block that replaces an unshared one of the same layer is written in
// place instead.
//
// Whole parts and the bulk copies of a resync are the exception: their data is written once, to
// free slots and with O_DIRECT, before their record (package slotwrite, install.go). Those that arrive
// while the drive is busy form a batch with one sync.
//
// A checkpoint syncs the data, saves the index, and advances the start of the journal. Open replays
// the journal from there. A checkpoint is due when that would take about ten seconds.
//
// The costs of a flush and of a seek decide the size of the batches, the steps of write-back
// and the estimate of a replay (package speed).
//
// A flatten copies only locations, so any block can be shared. Compaction gathers the scattered
// blocks of a part (compact.go), in the holes of its own slot if it can (relocate.go). Replicas agree
// on the content of their layers, whatever their layout and format.
//
// # A journal device
//
// The journal can be in a directory on another file system, where it has a fixed number of preallocated segments.
// It moves there and back while the store serves (package layout). Close moves it to the drive, and
// Open moves it to the device again, so the store depends on the device only while it is open and after a crash.
// If the device is then lost, the operator confirms that (confirmloss.go), and the store continues from its last
// checkpoint (lostjournal.go). To bound that loss, each record reaches a checkpoint within a minute.
//
// The store then measures its drive with probes (package speed). Small writes no longer wait for the drive, so a delay
// that grows with the unwritten blocks holds them to its rate (package writeback).
//
// # Invariants
//
//   - Data in slots is durable before a record refers to it. Each file gets its own sync.
//   - A location is reused only when no saved index, no replayable record and no entry that may be
//     sent again refers to it (package blockspace, Store.recover). A read that overlaps a reuse is
//     repeated (fill.go).
//   - A block is overwritten in place only by a journaled write, which replay repeats, and only if
//     no other layer and no journal entry refers to it.
//   - A checkpoint is one transaction with the journal's position, the chunks' directories and the
//     reference counts. It is written after the data and the index pages are synced.
//   - A block is free only when no layer refers to it in the saved index. A corrupt record frees
//     nothing, and the allocator never depends on a file's size.
//   - A change without a journal record alters only locations (Store.change), so replay yields the
//     same layers.
//   - A segment is freed only when a checkpoint covers it and each of its entries is committed or
//     copied to the end of the journal. Entries that other members may have missed can therefore
//     always be resent (tail.go).
//   - State that a killed process left only in the page cache is synced before recovery relies on
//     it (layout.ReadFormat, metadb.DB.Sync, package journal).
//   - Admission counts the buffered blocks and the unsaved index records. A store can open and
//     delete data even if other programs have used the disk's last byte and inode (vfs.Reserve,
//     Store.ready), or its index has used up the reserve (journal/sparse.go). Every hole counts as
//     free space and can take any write.
//   - An open store stays on its file system, whatever is mounted at its path (vfs.Pin).
//   - A journal that the store has left is never replayed (package layout).
//   - Open creates no journal on a device, and replaces a needed one only after ConfirmJournalLoss.
//   - After a failed write or fsync nothing is acknowledged, because the kernel may have dropped
//     the dirty pages (Store.fail).
//   - A block is returned only if it matches its checksum. Flatten, compaction and conversion keep
//     checksums instead of recomputing them.
//   - A lost index record never exposes an older layer. Its part is unreadable until a copy from
//     another replica restores it (lost.go). Each layer's last change is recorded apart from its
//     records, so that a stale replica can prove that it has the current ones (unreadable.go).
//   - A resync never erases a block in favor of a lost one. The replica retains its older version,
//     unreadable, until the block is restored, overwritten or purged (retain.go).
//   - Corruption in the journal costs the blocks or the copyset that it belongs to (journaldamage.go). If
//     that is unknown, the journal has a hole, and no later record is ever replayed (journal/hole.go).
//   - After a hole or the loss of the journal, each replica has a gap until it is resynced, and is then scrubbed
//     (lostjournal.go).
//   - Corruption in index.db stops the store before any call uses it, and the next Open rebuilds
//     the file (rebuild.go). No transaction that matters is the file's last (package metadb).
//   - One lost page write in index.db never makes a read return old data (metadb/number.go, index/crosscheck.go).
//   - All blocks are scrubbed periodically, so that corruption is repaired while another replica
//     is intact (scrub.go, repair.go). A pass reads a shared block once (verified.go).
//   - Data copied by a resync is journaled in order with the operations, and counts as changed by
//     the latest of them (resync.go).
//
// # Directory
//
//	format                  identity, version, journal device internal/layout
//	lock                    flocked while the store is open
//	journal/<number>.seg    journal segments                  journal/segment.go, record.go
//	journal/<number>.free   spare segments
//	slots, slots.<number>   data, up to 16 TiB each           internal/blockspace
//	index                   index pages                       internal/index
//	index.db                the last checkpoint               internal/metadb, internal/index/save.go
//	rebuild                 present while index.db is corrupt rebuild.go
//	probe                   times a sync of the drive         internal/speed
//	reserve/<number>        ballast, deleted on ENOSPC        vfs.Reserve
//
// While the journal is on a device, journal/ has two spare segments, which are the space for its return. The format is
// 8 while a device is assigned or the store recovers from its loss, and otherwise 7.
//
// Formats up to 6 have meta.db instead of index and index.db, and a file
// layers/<volume>/<chunk>.<seq> for each layer. The layer files remain until the conversion ends.
//
// # Limits
//
//   - Corruption of the journal's last batch looks like a torn write, unless it is one flipped bit. Only the
//     other members can detect it: the history then ends before the commit point that they know.
//   - Conversely, a torn write that differs from its record in one bit makes that block unreadable, unless
//     the sector is all zeros.
//   - The same holds if the newest segments are all deleted, including the preallocated one. Any
//     other missing or truncated segment that replay needs is detected.
//   - So does a journal device that was rolled back to a point after the checkpoint.
//   - The loss of a journal device during a move also costs the later records on the other side of the move.
//   - A store whose journal device fails stops as in a crash, although its memory has all acknowledged records.
//   - A journal outgrows its files on a device if the uncommitted entries alone exceed a segment.
//   - A record after the checkpoint that has lost more than one bit of its header is a hole, and costs all later
//     records. If its sector is unreadable, the store does not open.
//   - The segments that a hole has left on a journal device are freed when the journal moves, as it does at Close.
//   - A rebuild of index.db reads the whole index. It fails if no page, not even a free one, has the journal's
//     position or a list of chunks.
//   - If the drive loses the writes of both a chunk's directory and its member, only a sample of the changed chunks
//     can show that (index/witness.go). Otherwise the store returns older data until another replica is compared with it.
//   - Only the scrub finds an outdated page with reference counts or lists of layers.
//   - The scrub reads the index and index.db through the page cache, so it finds their corruption only after an eviction.
//   - A purge keeps the blocks of intact entries that only a lost entry hides. If writes replace all
//     of that entry before it is restored, the replica's digest differs until the chunk's next purge.
//     No view reads those blocks.
//   - A stale replica cannot supply or retain the lost records of a flatten that it has missed.
//   - A layer counts as changed when a copy changes it, so a replica that was rebuilt or resynced
//     lately can vouch for fewer stale ones. Those still retain their blocks.
//   - index.db reuses the pages of deleted tokens, but the file never shrinks.
//   - Writes that are not whole parts are written twice, to the journal and to a slot. Writing them
//     once would take two disk round trips. On a hard disk, so are batches of parts up to 1 MiB.
//   - A sync of newly allocated slots also commits the file system's journal, which takes another flush.
//   - A batch takes the lowest free slots. After random overwrites of whole parts, those are not
//     neighbors.
//   - btrfs never writes in place, so even the preallocated journal and the holes need free space.
//     If other programs fill such a disk, the store stops until space is freed.
//   - Dropping a copyset is one step: no other record is applied while the directories of its
//     chunks are read.
//   - Space counts include a deleted chunk until the next checkpoint, and the blocks of a lost
//     record until Store.Reclaim.
//   - Layers are never merged. With rotating snapshots, a part's record grows until each block has an
//     entry of its own.
//   - Flattened clones share index pages, but each has its own directories and references. A flatten, a resync and the
//     scrub therefore process each clone's records. A corrupt shared page costs the records of all its chunks.
//   - A repair gives the layer its own copy of a shared block. So does the restored record of a
//     volume whose clones share its blocks.
//   - Every read verifies checksums, even from the page cache. For a cached 1 MiB read, that takes
//     longer than the read itself.
package store
