// Package backup stores volumes outside the cluster, in a repository on a storage backend
// (package place). Every backup is logically full: it can be restored on its own, and any other
// backup can be deleted. Only blocks that changed since the previous backup are uploaded.
// A share of the others is compared with the stored pieces (share.go, compare.go, readback.go).
//
// # Repository layout
//
//	localsnap-backups          the marker: format (format.go), repository ID and key fingerprint
//	pieces/3f/3f2a...          up to 4 MiB of blocks, or a block list; named by its SHA-256
//	backups/VOLUME/TIME        a manifest: a line of JSON, then the block list of each GiB with data
//	ledger/...                 the record of the manifests that must exist (ledger.go)
//	unfinished/VOLUME/TIME     a manifest that is about to be published
//	promoted/VOLUME/TIME       makes a base an ordinary backup (base.go)
//	pins/VOLUME-TIME-HOLDER    protects a backup from Prune while it is read (pin.go)
//	catalogs/CLUSTER/SCOPE     the volumes, directories and settings of a cluster (catalog.go)
//	departed/VOLUME            the last catalog entry of a deleted volume (departure.go)
//	metadata/CLUSTER/TIME.JOB  a copy of a cluster's metadata (metadata.go); a large one is TIME.JOB.index with TIME.JOB.partN
//	deleted/VOLUME             the volume's cluster has deleted it (deletion.go)
//	damaged/pieces/3f2a...     marks a piece as corrupt or missing (damage.go)
//	damaged/VOLUME/3f2a...     the same record, as versions up to 0.13.0 have also written it
//	checked                    when all pieces were last listed to find lost ones (check.go)
//	locks/PURPOSE-UUID         a running backup or prune (lock.go)
//
// Files with other names, such as .DS_Store, are never deleted and never cause an error.
//
// The marker is plain text and damage records are empty. All other objects are compressed with zstd
// and then, if the repository has a key, encrypted with age. Block lists are text, so that a shell
// script with those two tools can restore a volume (docs/protect/restore.md). Each line maps a run of 4 KiB
// blocks:
//
//	AT COUNT FROM [PIECE TOTAL]
//
// COUNT blocks of the volume, starting at block AT, are stored in PIECE, starting at its block FROM.
// TOTAL is the number of blocks in the piece. PIECE and TOTAL are omitted if they are the same as on
// the previous line. Blocks that no line mentions are zeros.
//
// # Pieces
//
// Most pieces are 4 MiB of consecutive blocks, so that volumes with the same data share them.
// Scattered changes are packed into pieces of their own: changing 1% of a database uploads 1%, not
// every 4 MiB that was touched. plan.go bounds the resulting fragmentation and wasted space.
//
// # Evidence for deletions
//
// A backend can return an empty, partial or stale listing without an error. So each automatic deletion
// needs evidence that such a listing cannot fake. If the listing hides the evidence, the data stays.
//
//	backups, by retention       newer readable backups; each recorded manifest is listed, or recorded as deleted
//	bases                       the same; no pin, catalog or retained backup names the base; its catalog is requested by name
//	a deleted volume's backups  the same manifests, and the cluster's record of the deletion, with no later backup
//	pieces and departures       the same manifests, and the block lists of all that stay; Prune's own lock is listed
//	expired locks and pins      their age, requested by name
//	copies of the metadata      newer copies that pass verification
//	snapshots of backups        a newer complete backup, or no manifest under the snapshot's name
//	a standby volume's content  a newer backup, or the recorded deletion of the backup that the volume has
//
// # Invariants
//
//   - A manifest is published only after all pieces that it references are stored.
//   - Only Prune deletes pieces, and only those that no manifest, unfinished manifest or pin
//     references. Locks keep Create and Prune from running together. A backup that may have lost
//     its lock starts over. full.go describes how Prune gets its lock on a full backend.
//   - Nothing is deleted because something could not be read. Prune stops if it cannot determine
//     which pieces are referenced, and a damaged backup never displaces an intact one.
//   - Clones and shares never make Prune delete a backup that it would otherwise keep (retention.go).
//   - Nothing is deleted because a listing omits a recorded manifest. Prune stops unless each manifest
//     in the ledger is listed or was deleted on purpose.
//   - A piece's name determines its content, so concurrent uploads of a piece are harmless, and
//     uploading a damaged piece again repairs every backup that references it.
//   - A backup references no piece that had a damage record when the backup started, unless it has
//     repaired that piece. Its manifest holds a digest of those records, so the next backup searches the
//     block lists of unchanged regions for them only if the records have changed.
//   - Locks and pins expire by the backend's clock alone. The local clock is used only in a dry run,
//     and to detect backups dated in the future, which can only cause more backups to be kept.
package backup
