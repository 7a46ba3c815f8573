package fsm

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// An ID is dead if this state's history has issued it, and no volume has it, not even one that is being purged.
// Chunkservers can then replace its fencing token.
//
// A revival skips IDs, which the lost history may have issued. Those are not dead: a volume may have moved to one, and
// a newer backup may have others. So each revival records the IDs that were issued before it.

// issuedFormat is the first format in which a revival records the issued IDs.
const issuedFormat = 11

// keyIssued has the ascending ranges of the IDs that were issued before the last revival.
var keyIssued = []byte("issued")

// issued returns the ascending ranges of the IDs that this state's history is known to have issued.
func (s *State) issued() []chunk.VolumeRange {
	earlier, _ := lookUp[[]chunk.VolumeRange](s.bucket(bucketMeta), keyIssued)
	current := chunk.VolumeRange{First: chunk.VolumeID(s.Revived() + 1), Last: chunk.VolumeID(s.last(counterFile))}
	if current.First > current.Last {
		return earlier
	}
	return append(slices.Clip(earlier), current)
}

// recordIssued records the issued IDs. A revival must call it before it changes the counter.
func (s *State) recordIssued() {
	if issued := s.issued(); len(issued) > 0 && s.Format() >= issuedFormat {
		putMeta(s, keyIssued, issued)
	}
}

// inferIssued records what the volumes prove about the revivals of older formats, which have left no record. Before the
// first revival, IDs were issued without gaps, at least up to the first ID of each volume from that time.
func (s *State) inferIssued() {
	if s.Revived() == 0 {
		return
	}

	var last chunk.VolumeID
	for v := range recordsFrom[Volume](s, nil) {
		if id := v.FirstID(); uint64(id) < min(chunk.Generation, s.Revived()) {
			last = max(last, id)
		}
	}
	if last > 0 {
		putMeta(s, keyIssued, []chunk.VolumeRange{{First: 1, Last: last}})
	}
}

// DeadIDs is one page of the dead IDs.
type DeadIDs struct {
	Ranges         []chunk.VolumeRange // ascending; none continues on another page
	LastAttachment uint64              // no volume with such an ID has had a later attachment
	Next           chunk.VolumeID      // where the next page begins, or 0
}

// DeadIDs returns the dead IDs, starting at from. The page ends after limit volumes. Before format 11 it fails,
// because the cluster can still return to a version that needs the tokens.
func (s *State) DeadIDs(from chunk.VolumeID, limit int) (DeadIDs, error) {
	if s.Format() < issuedFormat {
		return DeadIDs{}, errNotUpgraded
	}

	page := DeadIDs{LastAttachment: s.last(counterAttachment)}
	volumes := s.bucket(Volume{}.table()).cursor()
	for _, issued := range s.issued() {
		from = max(from, issued.First)
		for key, _ := volumes.Seek([]byte(number(from))); key != nil; key, _ = volumes.Next() {
			live := chunk.VolumeID(fromNumber(key))
			if live > issued.Last {
				break
			}
			page.add(from, live-1)
			from = live + 1

			limit--
			if limit == 0 {
				page.Next = from
				return page, nil
			}
		}
		page.add(from, issued.Last)
	}
	return page, nil
}

// add appends a range, unless it is empty.
func (d *DeadIDs) add(first, last chunk.VolumeID) {
	if first <= last {
		d.Ranges = append(d.Ranges, chunk.VolumeRange{First: first, Last: last})
	}
}
