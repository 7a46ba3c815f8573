// Package index holds the metadata of a store's layers in directory format 7, and locates the
// blocks of a view. It never reads or writes block data.
//
// A record has the entries of one part in all layers of a chunk: which blocks hold data or zeros,
// where, and with which checksums (record.go). Records are packed into immutable 4 KiB pages. A
// chunk's directory, in bbolt, lists its layers and pages (directory.go). A lookup therefore reads
// one page, whatever the number of snapshots, and a checkpoint writes only the changed records. Flattened
// clones share the pages of the records that they have in common (sharedpage.go).
//
// A purge works by reachability: it lists the remaining views, and removes every block that none of
// them can read. A location is freed when its last entry is gone (package blockspace).
//
// Secondary keys list the chunks of a copyset with their last LSN, deleted ones as tombstones, and
// the chunks that have a layer with a given sequence number (list.go, written.go). Saved counts answer
// space queries (tally.go, correction.go, lives.go). A [Kin] finds the volumes with which a chunk shares blocks.
//
// Invariants:
//
//   - A changed chunk stays in memory until a checkpoint has saved it.
//   - A directory holds the checksum of each of its pages, so a lost or misdirected write of a page
//     is detected like a flipped bit. Values in bbolt have checksums too (package kv).
//   - A directory is loaded only if a second bucket confirms that it is current (crosscheck.go).
//   - The entries of a corrupt page become lost (lost.go). A view cannot read through a lost entry,
//     and surveys report it as fresh. Its blocks stay allocated until a [Reclaim].
//   - The LSN of each layer's last change outlasts the loss of a page or of the directory (stamps.go).
//   - Corruption in bbolt fails the call that finds it. The database is then rebuilt (rebuild.go).
//   - A read error costs a page only if the device is otherwise readable ([blockspace.Diagnose]).
//   - Reference counts change in the transaction that saves the references.
//
// # Choice of design
//
// A prototype stored 1 TiB worth of fresh records (4 Mi of 276 bytes) in three ways, on tmpfs, and
// then took five checkpoints of 124 Ki random updates each. Times are CPU time on two shared cores.
// An update includes its lookup.
//
//	                        bbolt 1.5.1   Pebble 2.1.7   pages and directories
//	size when fresh         1376 MiB      1170 MiB       1300 MiB
//	size after the updates  1807 MiB      1308 MiB       1851 MiB
//	written per update      3532 B        2276 B         2089 B
//	time per update         27 µs         68 µs          22 µs
//	time per lookup         3 µs          74 µs          12 µs
//	peak resident memory    2876 MiB      550 MiB        178 MiB
//
// bbolt alone maps the whole index, holds a checkpoint's pages in memory, and has no checksums.
// Pebble, with a 64 MiB cache and default options, is the smallest but costs three times the CPU,
// and by default it exits the process on a failed sync or a corrupt block. Pages cost the least CPU,
// I/O and memory, and a fault in one affects about a dozen parts. Their size after the updates
// includes free pages, which later checkpoints reuse.
package index
