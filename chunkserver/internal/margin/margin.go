// Package margin decides which writes a nearly full drive accepts, so that the volume that fills a pool stops before
// the others. It does no I/O.
//
// From empty to full, a drive has these zones:
//
//	ordinary space       any write
//	margin, first half   growth within each volume's hourly portion
//	margin, second half  growth of new attachments, so that the owner can mount a file system and delete files
//	MinFree              no growth: the drive is full
//	reserve, first half  overwrites, which return the space at the next checkpoint or purge (loan.go)
//	reserve, second half no write, but trims that hide data
//	its last 32nd        only deletions, and trims that add no index entry
//
// Several primaries order the writes that reach one drive. So the drive itself keeps the portions, in a [Ledger], and
// grants them to the primaries. Each primary follows the drive's reports and grants in a [Member].
package margin

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// MinFree is the free space, in bytes, below which a drive counts as full.
const MinFree = 16 << 20

// Start returns the free space at which the margin of a drive begins. Both are in bytes.
func Start(capacity uint64) uint64 {
	const share, least, most = 50, 64 << 20, 32 << 30
	return MinFree + min(max(capacity/share, least), most, capacity/4)
}

// Full reports whether a drive accepts no more growth.
func Full(room chunk.Room) bool { return room.Admit(MinFree) != nil }

// freeBytes returns the space for growth. A drive without inodes has none.
func freeBytes(room chunk.Room) uint64 {
	if room.Files == 0 {
		return 0
	}
	return room.Bytes
}

// creditShare is the inverse of the fraction of a zone that one primary may use between two reports of the drive.
// The other primaries use the same zone meanwhile.
const creditShare = 4

// credit returns the bytes that one primary may write to a drive, if its free space must not fall below floor.
func credit(free, floor uint64) uint64 { return (free - min(free, floor)) / creditShare }
