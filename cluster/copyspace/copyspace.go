// Package copyspace keeps copies from filling a pool for its tenants. A copy is a move, a restore, an import
// or a standby volume's update. A tenant is any other volume that is open for writing on the same drives.
//
// A copy stops at a [Limit] on the fullest drive. The leader enforces that twice:
//
//   - Before a copy starts, it must fit beside the rest of the other copies that run ([Capacity]). So must a
//     copy that resumes after a pause.
//   - While it runs, it writes only bytes that the leader has granted ([Meter]). The drives report their space
//     with a delay, so the leader also subtracts its recent grants ([Ledger]).
package copyspace

import "math"

// A Limit says how far copies may fill a drive.
type Limit int

const (
	// Margin is the limit without tenants, or if the operator has overridden the other one.
	Margin Limit = iota
	// Tenants is Percent of the drive. On a small drive, whose margin begins earlier, it is shortly before that.
	Tenants
)

// Percent is how full copies may make a drive that has tenants.
const Percent = 90

// A Drive stores some of the replicas that a copy writes. Its sizes are in bytes.
type Drive struct {
	Used, Free, Margin uint64
	Replicas           int // copysets of the destination that it is a member of
}

// room returns the bytes that a copy may still add to the drive.
func (d Drive) room(limit Limit) uint64 {
	kept := d.Margin
	if limit == Tenants {
		kept = max((d.Used+d.Free)/100*(100-Percent), d.Margin+d.Margin/4)
	}
	return d.Free - min(d.Free, kept)
}

// Capacity estimates how many bytes fit into some copysets before the first of their drives reaches a limit.
// Hashing fills all copysets at the same rate. It returns 0 without drives.
func Capacity(drives []Drive, copysets int, limit Limit) uint64 {
	if len(drives) == 0 {
		return 0
	}
	each := uint64(math.MaxUint64)
	for _, d := range drives {
		each = min(each, d.room(limit)/uint64(d.Replicas))
	}
	return each * uint64(copysets)
}

// Room returns how many bytes fit before a limit, even if all of them reach the fullest drive. Without drives
// nothing can fill up, so it returns the largest number.
func Room(drives []Drive, limit Limit) uint64 {
	room := uint64(math.MaxUint64)
	for _, d := range drives {
		room = min(room, d.room(limit))
	}
	return room
}
