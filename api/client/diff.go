package client

import "context"

// ChangedRangesRequest is the request of [Client.GetChangedRanges]. It compares a target with the
// snapshot Base. Without Base it requests the target's allocated ranges.
//
// The target is the snapshot or draft with the given UUID (which must belong to File, if File is set), or
// else the snapshot Name of the volume File, or else the current content of File. Base is a
// snapshot's UUID, or the name of a snapshot of the same volume.
type ChangedRangesRequest struct {
	User   string
	File   string
	Name   string
	UUID   string
	Base   string
	Offset uint64 // first byte to compare
	Length uint64 // bytes to compare; 0 means to the end
}

// ChangedRangesReply is one page of the result of [Client.GetChangedRanges].
//
// Outside the ranges, target and base are identical; without a base, the target reads as zeros.
// The ranges may include unchanged data: blocks that were rewritten with the same content, and
// more if the target does not descend linearly from the base, as after a rollback or between a
// clone and its source.
type ChangedRangesReply struct {
	Reply
	UUID       string  `json:",omitempty"` // of the target; empty for a volume's current content
	Base       string  `json:",omitempty"` // UUID of the base
	FileLength uint64  // size of the target in bytes
	Ranges     []Range // the ranges in which the target may differ from the base

	// Next is the Offset of the next page, or 0 on the last page. Request further pages by UUID,
	// because a name may be reassigned to another snapshot in the meantime.
	Next uint64 `json:",omitempty"`
}

// Range is a contiguous range of a volume, in bytes.
type Range struct {
	Offset uint64 // where the range begins, in bytes
	Length uint64 // in bytes
}

// GetChangedRanges returns a page of the byte ranges that differ between two snapshots, or between
// a snapshot and a volume. It reads no volume data.
func (c *Client) GetChangedRanges(ctx context.Context, r ChangedRangesRequest) (ChangedRangesReply, error) {
	return get[ChangedRangesReply](ctx, c, "GetChangedRanges", r)
}
