package client

// ClassUsage says what uses the space on one class of drives. It covers all pools of that class, because
// they compete for the same space. Its figures count one replica.
type ClassUsage struct {
	Class  string `json:",omitempty"` // empty for the chunkservers without a class
	Period uint64 // the seconds that Grown covers

	Grown     UsagePart // the growth of the volumes that have grown
	Largest   UsagePart // all volumes, with their snapshots
	Snapshots UsagePart // data that only snapshots hold, including those that the system has created
	Trash     UsagePart // volumes in the recycle bin
	Copies    UsagePart // data that unfinished moves, restores, imports and updates have written
}

// UsagePart is the sum of one figure over some volumes.
type UsagePart struct {
	Bytes   uint64        // the sum, counting one replica
	Count   int           // of the volumes that contribute to Bytes
	Volumes []VolumeUsage `json:",omitempty"` // the few that contribute most, in descending order
}

// VolumeUsage is a volume's share of a [UsagePart].
type VolumeUsage struct {
	File  string   // for the copy of a move, the path of the volume that moves; empty if it is being purged
	User  string   // owner
	Bytes uint64   // its share of the sum
	Copy  CopyKind `json:",omitempty"` // set if it is an unfinished copy

	HasSnapshots bool   `json:",omitempty"` // the volume has snapshots
	InSnapshots  uint64 `json:",omitempty"` // bytes that only they hold
	Movable      bool   `json:",omitempty"` // nothing prevents its move to a pool on another class of drives

	Open    bool   `json:",omitempty"` // it is attached or reserved for writing
	Machine string `json:",omitempty"` // of that reservation
	Purpose string `json:",omitempty"` // of that reservation
}

// UnfinishedCopy is a restore, an import or a standby volume's update that has begun. Its sizes count one replica.
type UnfinishedCopy struct {
	File, User, Pool string   // the volume's path, its owner and its pool
	Kind             CopyKind // the work that writes it
	Written          uint64   // bytes

	Reserved bool   `json:",omitempty"` // it still has its reservation
	Running  bool   `json:",omitempty"` // it has asked for space within the last minute
	Claimed  uint64 `json:",omitempty"` // the bytes that later copies leave for it
}

// CopyKind is the operation that writes an unfinished copy.
type CopyKind string

// The kinds of copies.
const (
	CopyMove    CopyKind = "move"
	CopyRestore CopyKind = "restore" // also an import
	CopyUpdate  CopyKind = "update"  // of a standby volume
)
