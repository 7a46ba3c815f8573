// Package backup keeps volumes outside the cluster, in a repository at some place (package place).
// Each backup is complete: it can be restored alone, and any other can be deleted. Yet only what has
// changed since the last one is read and sent.
//
// # What there is at a place
//
//	localsnap-backups       says in plain text which format this is, and whether it is encrypted
//	pieces/3f/3f2a...       up to 4 MiB of blocks, or a list; named by the SHA-256 of the content
//	backups/VOLUME/TIME     one backup: a line of JSON about it, and a list for each GiB that has data
//	unfinished/VOLUME/TIME  the same of a backup that isn't complete yet
//	damaged/VOLUME/3f2a...  a piece of the volume that was found damaged or missing, to be made anew
//	locks/...               who is at work
//
// All but the first is compressed by zstd and then, if there is a key, encrypted by age: both are
// programs that every distribution has. A list is text, so that a volume can be restored by a few
// lines of shell (docs/backup.md). Each of its lines says where blocks of 4 KiB are:
//
//	AT COUNT FROM [PIECE TOTAL]
//
// COUNT blocks of the volume, from block AT on, are those of a piece from its block FROM on. PIECE is
// its name, and is left out where it is that of the line above; TOTAL is how many blocks it has. Blocks
// that no line names are zeros.
//
// # Pieces
//
// Most pieces are 4 MiB of a volume in a row, so that what two volumes have in common is stored once.
// When little has changed, here and there, the blocks that have are gathered in pieces of their own:
// who changes 1 % of a database sends 1 %, not each 4 MiB that it touched. plan.go keeps pieces from
// becoming too scattered, or too useless.
//
// # Invariants
//
//   - What is in backups/ is complete: each piece that it names was there before, and stays as long as
//     anything names it.
//   - Pieces are deleted by Prune alone, when no backup is under way, and only if none names them that is
//     complete or unfinished. Backups and Prune exclude each other by locks (lock.go). One that can't be sure
//     to have had its lock all the time begins again.
//   - A piece is never changed. Two that write the same piece write the same content.
//   - No clock is compared with another one: ages are told by the times that the place gives to objects.
package backup
