// Package layout records what a store's directory is, and where its journal is. It owns the format file and the
// directories on journal devices, and moves the journal between them.
//
// A [Format] is the content of the format file, and a [SavedFormat] changes it while the store is open. An [Opener]
// opens the [Devices] that a format needs, and a [Mover] takes them over.
//
// # Invariants
//
//   - The format file and the owner files are only replaced atomically. One flipped bit in either is corrected.
//   - The format file records the place of each segment before that gets a record.
//   - A directory on a device is replayed only if its owner file has the store and the move number in the format file.
//     No number is used twice, so a journal that the store has left is never replayed.
//   - A directory is overwritten or erased only if it is empty, or has a journal that this store has left.
//   - Only [Mover.Move] creates a journal in an empty directory, which may be the mount point of an absent device.
//   - An error of a device names its directory, so that no caller takes it for one of the store's drive.
package layout
