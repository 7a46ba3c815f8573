// Package tokenid lists the kinds of records in a copyset's map of fencing tokens.
//
// The map has a token for each volume that was written. It also holds other records, under IDs that no volume has.
// Every version stores those records and copies them in a resync, even if it does not know their kind.
//
// The IDs are part of the store and wire formats. Add a new kind here, and never change or reuse a value.
// The constants are untyped, because package chunk, which defines VolumeID, imports this package.
package tokenid

// TagMask selects the tag of an ID: its top four bits, which specify the kind of the record.
const TagMask = 0xf << 60

// The tags. The IDs of volumes have tag 0, also when a restore continues them from the time.
const (
	// The tags from DeletedTag to DeadEndTag begin the IDs of the parts of a liveness record. See package liveness.
	DeletedTag   = 0x1 << 60
	RollbackTag  = 0x2 << 60
	SizeTag      = 0x3 << 60
	FlattenedTag = 0x4 << 60
	DeadOwnerTag = 0x5 << 60
	DeadEndTag   = 0x6 << 60

	// SuccessorTag begins the ID of a tombstone, which names the volume that has the data after a move.
	// See chunk.Tombstone.
	SuccessorTag = 0x8 << 60

	// RangeTag begins the ID of a tombstone's other half, which names the copysets of that volume.
	RangeTag = 0x9 << 60

	// MarkTag begins the ID of the mark with which a primary has begun its term. See package ancestry.
	MarkTag = 0xa << 60

	// FenceTag begins the ID of a fence for a range of volumes. See package rangefence.
	FenceTag = 0xb << 60
)

// The IDs of the records that a copyset has at most once. They share tag 0xf.
const (
	// Loss records that an operator has accepted a loss of data. See chunk.Loss.
	Loss = 0xffff_ffff_ffff_fffe

	// Gap records that this replica has lost journal records. See chunk.Gap.
	Gap = 0xffff_ffff_ffff_fffd

	// Dispute records the latest epoch whose in-sync replicas differed. See ancestry.Dispute.
	Dispute = 0xffff_ffff_ffff_fffc

	// Presumed records the former commit point of a distrusted replica. It exists only in checkpoints, so a
	// resync does not copy it. See ancestry.Trust.
	Presumed = 0xffff_ffff_ffff_fffb

	// Erase is the ID of the operation that deletes a part of a liveness record. See liveness.Erased.
	Erase = 0xffff_ffff_ffff_fffa

	// These four record whether the history has changed since a restore of the metadata. See ancestry.Resumption.
	ResumedEpoch = 0xffff_ffff_ffff_fff9
	ResumedLSN   = 0xffff_ffff_ffff_fff8
	Unchanged    = 0xffff_ffff_ffff_fff7
	Changed      = 0xffff_ffff_ffff_fff6
)
