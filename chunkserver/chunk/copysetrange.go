package chunk

import "fmt"

// CopysetRange is a run of consecutive copyset IDs. A volume and its clones store their chunks in one
// range, whose Count is a power of two.
//
// The first range of a cluster starts at ID 0.
// Records and messages denote it by the zero CopysetRange; see [CopysetRange.OrFirst].
type CopysetRange struct {
	First CopysetID
	Count int
}

// OrFirst returns r or, if r is zero, the cluster's first range, which has n copysets.
func (r CopysetRange) OrFirst(n int) CopysetRange {
	if r == (CopysetRange{}) {
		return CopysetRange{Count: n}
	}
	return r
}

// End returns the ID that follows the range.
func (r CopysetRange) End() CopysetID { return r.First + CopysetID(r.Count) }

// Contains reports whether id is in the range.
func (r CopysetRange) Contains(id CopysetID) bool { return r.First <= id && id < r.End() }

// Locate returns the copyset that stores the chunk at index, for volume root and all its clones.
func (r CopysetRange) Locate(root VolumeID, index uint32) CopysetID {
	return r.First + Locate(root, index, r.Count)
}

// Of returns the range's part of a cluster's copysets, which are indexed by ID. It returns nil if
// they do not include the range.
func (r CopysetRange) Of(copysets []Copyset) []Copyset {
	if int(r.End()) > len(copysets) {
		return nil
	}
	return copysets[r.First:r.End():r.End()]
}

func (r CopysetRange) String() string {
	if r.Count == 1 {
		return fmt.Sprint(r.First)
	}
	return fmt.Sprintf("%d-%d", r.First, r.End()-1)
}
