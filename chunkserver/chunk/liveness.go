package chunk

// A Liveness record says which content of a volume is still alive. The leader stores it in the copysets before data
// is freed or written in a way that older metadata would misread. After a restore of such metadata, the leader
// reads the records, and finds the volumes and snapshots whose content is gone.
//
// A zero field states nothing. Records only gain information, so two records of a volume can be merged.
// Package liveness stores them among a copyset's tokens.
type Liveness struct {
	Volume VolumeID

	// Deleted means that the volume is being purged as a whole.
	Deleted bool `json:",omitempty"`

	// Rollback is the sequence number at which the head has continued after its last rollback.
	Rollback Seq `json:",omitempty"`

	// Size is the volume's size in bytes. Resized is the value of the attachment counter when the volume has got
	// that size, so the record with the larger Resized is the newer one.
	Size    uint64 `json:",omitempty"`
	Resized uint64 `json:",omitempty"`

	// Dead lists, in ascending order, the past sequence numbers that have no live snapshot. Each range ends at a
	// live snapshot or at the head, so the list grows with the live snapshots, and not with the deletions.
	Dead []Range `json:",omitempty"`

	// Flattened means that the clone stores all data of its head, and of its snapshots outside Dead.
	Flattened bool `json:",omitempty"`
}

// IsEmpty reports whether l states nothing.
func (l Liveness) IsEmpty() bool {
	describesHead := l.Rollback != 0 || l.Resized != 0
	return !l.Deleted && !l.Flattened && !describesHead && len(l.Dead) == 0
}
