// Package metadb stores a store's last checkpoint in the bbolt database index.db. It also reads meta.db, the database
// of the formats up to 6, which has no checksums and no mirror. The format file gives the version.
//
// # Invariants
//
//   - A checkpoint is one transaction, together with the changes of the index.
//   - No transaction that matters is the file's last, because bbolt silently undoes the last one if its meta page is
//     corrupt ([DB.Confirm]).
//   - Each key of this package is stored twice, and one transaction changes both copies. An exact rebuild needs one
//     intact copy of each (mirror.go, salvage.go).
//   - If a lost write leaves one copy outdated, the newer copy wins (number.go).
//   - The checkpoint of another store is never loaded.
//
// # Buckets
//
// Keys are big-endian so that they sort, and values are little-endian. The index has buckets of its own; the others are:
//
//	copysets  u32 copyset -> u64 promised epoch, u64 epoch, u64 last, u64 commit,
//	            u64 last in-sync epoch if whole (older versions write 1), else 0,
//	            u64 trusted LSN if not whole
//	tokens    u32 copyset, u64 volume -> u64 attachment, u64 sequence number
//	journal   "store" -> UUID of the store
//	          "state" -> u64 first segment, u64 segment and u64 offset of the
//	            checkpoint, u64 batch, u32 digest, u32 number (in meta.db, u64 blocks with data)
//	          "scrub" -> i64 start of the pass in Unix seconds, or 0,
//	            u64 volume and u32 chunk at which it resumes (volume 0 between passes)
//	          "end" -> end of the journal after a clean shutdown: u64 segment, u64 offset,
//	            u64 batch, u32 header checksum of the last record; u64 segment and u64 offset of
//	            each tail record
//	          "damage" -> u64 unrepaired blocks; absent unless the disk is suspect
//	          "missing" -> the same, if the disk is not suspect and the number is not 0
//	          "loss" -> the recovery from a lost journal (loss.go)
//	          "witnesses" -> see index.Witnesses; valid only if the state has a number
//	          "count" -> u64 number of copysets and tokens
//	mirror    a copy of those three (mirror.go)
package metadb
