// Package store keeps the chunks of one chunkserver in one directory. It knows
// nothing of networks or replication: it executes the operations of copysets
// and answers reads.
//
// Its rooms, each of which says what must hold in it:
//
//   - journal: what is to be done, durably and in order
//   - layer: what each layer has, and where the blocks of a view lie
//   - files: the blocks of layers, in files
//   - slots: which room is free for what is written in large pieces
//   - vfs: the file system below, and what helps when it is full
//
// This package executes operations on them in the order of the journal, takes
// checkpoints, and searches for damage.
//
// Small reads go through the page cache, and no thread waits for them (reader.go). Whole parts in
// slots go past it, both ways (apart.go, read.go).
//
// Flattening a clone gives its layers 0 and 1 the blocks that it reads from its
// parent. As what is frozen does not change, the file of layer 0 can be the
// parent's under a second name, and the file system counts who needs it
// (flatten.go, files/share.go).
//
// Deleting snapshots leaves layers that no view tells apart. The store tells of them, and how
// their blocks can move to few (merge.go, layer/merge.go). What comes of it are writes and a
// purge like any others, which a primary has to order: so all copies stay equal.
//
// # Durability
//
// All operations of all copysets go, with their data, to one journal, where one
// sync acknowledges many of them. Data of whole parts, 256 KiB each, is written only once,
// before its entry, to room that nothing refers to (apart.go). Then operations are applied
// to the layers, in memory at first (files/unwritten.go). A checkpoint syncs the layers, saves their metadata
// in a database, and lets the journal begin later. Opening a store executes
// the journal again from there on. Operations are physical redo: executing
// them again on files that have some of their effects already ends in the
// same state.
//
// What must hold besides, and where it is kept:
//
//   - A slot is as its entry says until no replay can need it any more, nor a member that may
//     have missed the entry. Replay takes the metadata of such entries only.
//   - Files of layers are written from synced entries only. Hence what a crash
//     leaves in them that the database does not know, replay writes again.
//   - Metadata is saved as of one place in the journal, and only after all
//     files written up to there have been synced (checkpoint.go).
//   - Nothing is punched or deleted before the metadata that no longer refers
//     to it is durable: a replayed flatten may have to copy it (checkpoint.go, free.go).
//   - A segment is freed only if a checkpoint covers it, and all its entries
//     are committed or have been copied to the end of the journal: so the
//     entries that other members may lack can always be sent again (tail.go).
//   - What a process that was killed has left in memory only is made durable
//     before anything is concluded from it (readFormat, settleMeta; files.Set.Settle;
//     journal).
//   - What is journaled can be applied, and a store can start and delete, also when
//     others have filled the disk to the last byte and inode (vfs.Reserve, Store.ready).
//   - Once a write or sync has failed nothing is acknowledged any more; the
//     kernel may have dropped what it could not write (Store.fail).
//   - All blocks are read again and again, and what is found damaged is told,
//     so that it can be repaired while others still have it (scrub.go).
//   - What is copied from another member takes its place among the operations
//     in the journal, and counts as changed by the last of them (resync.go).
//   - A block is returned only if it matches its checksum, which is stored
//     apart from it and mixed with its place (layer.Place). Flatten carries
//     checksums along instead of computing them.
//
// # Directory
//
//	format                          whose directory it is            format.go
//	lock                            locked while it is in use
//	meta.db                         what checkpoints save             meta.go
//	journal/<number>.seg            journal segments                  journal/segment.go, record.go
//	journal/<number>.free           segments to be reused
//	layers/<volume>/<chunk>.<seq>   blocks                            files/names.go
//	slots                           large pieces                      files/slots.go
//	layer.tmp, layer.shared         while a shared file is copied     files/share.go
//	reserve/<number>                room for when there is none       vfs.Reserve
//
// # Limits
//
//   - Damage to the very last batch of the journal can't be told from a batch torn
//     by a crash. The other members of the copyset know better: its history then
//     ends before what they know to be committed.
//   - The same holds if the newest segments are all deleted, including the one that was
//     prepared ahead. Any other missing or truncated segment is detected.
//   - Tokens of volumes are kept for good, also when the volume is purged.
//   - What is not whole parts is written twice, to the journal and to its layer: written on its
//     own it would take two waits for the disk.
//   - Where three quarters of a slot were written anew the rest is copied out. Until then a part takes
//     up to one and three quarters times its size.
//   - On btrfs, which never writes in place, the journal itself needs room: there a disk that
//     others have filled ends the store until some of it is free.
//   - Layers share files only as a whole. Of a chunk that a clone takes from several
//     layers of its parent, what is not in the main one is copied; and what shares
//     files here takes the space of all its layers at a member that gets them from
//     this one, or in a copy of the directory that does not keep links.
//   - A purge of a chunk is one step, as long as that takes: some milliseconds
//     with a thousand snapshots. Dropping a copyset is one, too: nothing else is
//     executed while its layers are taken out of the metadata.
//   - Every block is compared with its checksum whenever it is read, also when
//     the page cache has it: of 1 MiB read from memory that takes longer than
//     the reading itself.
package store
