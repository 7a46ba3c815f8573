package fsm

import (
	"errors"
	"slices"
	"sort"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Restored metadata can list content that the lost history has destroyed. Only the drives can tell, so the leader
// stores a volume's [chunk.Liveness] record there:
//
//   - Each copyset gets the record before it purges the volume.
//   - One copyset gets it before a writer opens a volume that was rolled back or resized.
//   - One copyset gets it before a flatten ends, and with the tombstone of a move.
//
// A restore leaves each volume unverified. Nothing reads, copies or purges such a volume. The leader reads the records
// of all its copysets, and VerifyVolumes compares them with the state. mismatch.go describes the marks that result.

// LivenessFormat is the first format in which the leader stores liveness records.
const LivenessFormat = 16

// verifyBudget is the number of volumes and snapshots after which [State.Unverified] ends its list.
const verifyBudget = 1000

// StoresLiveness reports whether the leader must store liveness records.
func (s *State) StoresLiveness() bool { return s.Format() >= LivenessFormat }

// Liveness returns the record of a volume, which is empty in earlier formats.
func (s *State) Liveness(v Volume) chunk.Liveness {
	switch {
	case !s.StoresLiveness():
		return chunk.Liveness{}
	case v.Purging:
		return chunk.Liveness{Volume: v.ID, Deleted: true}
	}

	live := []chunk.Seq{v.Seq}
	for _, n := range s.snapshotsOf(v) {
		if n.Status == SnapshotDone {
			live = append(live, n.Seq)
		}
	}
	slices.Sort(live)

	record, from := v.HeadLiveness(), chunk.Seq(1)
	for _, seq := range live {
		if from < seq {
			record.Dead = append(record.Dead, chunk.Range{From: from, To: seq - 1})
		}
		from = seq + 1
	}
	return record
}

// FlattenedLiveness returns the record that holds once a flatten has covered the present views of v.
func (s *State) FlattenedLiveness(v Volume) chunk.Liveness {
	record := s.Liveness(v)
	record.Flattened = s.StoresLiveness()
	return record
}

// HeadLiveness returns the part of the record that must precede a write to v. It is empty for most volumes.
func (v Volume) HeadLiveness() chunk.Liveness {
	return chunk.Liveness{Volume: v.ID, Rollback: v.Rewound, Size: v.Size, Resized: v.Resized}
}

// noteResize dates the size of v, after a call of endLines. The caller stores v.
func (s *State) noteResize(v *Volume) {
	if s.StoresLiveness() {
		v.Resized = v.Left
	}
}

// noteRewind records that the head of v has new content, which is valid even if the old one was not. The caller stores v.
func (s *State) noteRewind(v *Volume) {
	if !s.StoresLiveness() {
		return
	}
	v.Rewound = v.Seq
	s.noteResize(v)

	if v.Mismatch == RolledBack {
		v.Mismatch, v.Rescued = "", false
		s.addGarbage(v, allLayers) // its purges have freed nothing; see Volume.Purgeable
	}
}

// checkVerified returns an error until the liveness records of v have been read.
func (v Volume) checkVerified() error {
	if !v.Unverified {
		return nil
	}
	return &Error{Kind: Unverified, Detail: "the metadata was restored, and the drives have not yet confirmed the content of " + v.Path, unverified: v.ID}
}

// UnverifiedVolume returns the volume that has caused err, if that is a refusal of the kind Unverified.
func UnverifiedVolume(err error) (id chunk.VolumeID, isUnverified bool) {
	refusal, refused := errors.AsType[*Error](err)
	if !refused {
		return 0, false
	}
	return refusal.unverified, refusal.Kind == Unverified
}

// CountUnverified returns the number of unverified volumes.
func (s *State) CountUnverified() int { return s.count(byRestore, unverified) }

// UnverifiedRanges returns the ranges of copysets that have unverified volumes.
func (s *State) UnverifiedRanges() (ranges []chunk.CopysetRange) {
	for from, found := chunk.CopysetID(0), true; found; {
		found = false
		s.scan(byRestore, unverified, number(from), func(key, _ []byte) bool {
			v := s.volume(chunk.VolumeID(fromNumber(key[8:])))
			ranges = append(ranges, s.RangeOf(v))
			from, found = v.Range.First+1, true
			return false
		})
	}
	return ranges
}

// Unverified returns the next unverified volumes in a range of copysets, as many as one VerifyVolumes may have. Their IDs
// ascend, so the source of a clone precedes the clone.
func (s *State) Unverified(copysets chunk.CopysetRange) (volumes []chunk.VolumeID) {
	budget := verifyBudget
	s.scan(byRestore, unverified, number(copysets.First), func(key, _ []byte) bool {
		if chunk.CopysetID(fromNumber(key)) != copysets.First {
			return false
		}

		id := chunk.VolumeID(fromNumber(key[8:]))
		volumes = append(volumes, id)
		budget -= 1 + s.snapshotRecords(id)
		return budget > 0
	})
	return volumes
}

// UnverifiedChain returns the volumes that must be verified to verify one volume before its turn: the unverified ones from
// which it descends, oldest first, and then the volume itself. The list ends early like that of [State.Unverified], so its
// volumes have one range of copysets.
func (s *State) UnverifiedChain(id chunk.VolumeID) (copysets chunk.CopysetRange, volumes []chunk.VolumeID) {
	var chain []Volume
	for v, _ := s.VolumeByID(id); v.Unverified; v = s.volume(s.snapshot(v.Parent).Volume) {
		chain, copysets = append(chain, v), s.RangeOf(v)
		if v.Parent == uuid.Nil {
			break
		}
	}

	budget := verifyBudget
	for _, v := range slices.Backward(chain) {
		if budget <= 0 || s.RangeOf(v) != copysets {
			break
		}
		volumes = append(volumes, v.ID)
		budget -= 1 + s.snapshotRecords(v.ID)
	}
	return copysets, volumes
}

// VerifyVolumes compares unverified volumes with their liveness records, and marks the content that is gone. Records has
// one record for each volume of [State.Unverified] or [State.UnverifiedChain], in that order, even if the record is empty.
type VerifyVolumes struct {
	Records []chunk.Liveness
}

func (c VerifyVolumes) apply(s *State) (any, error) {
	for _, record := range c.Records {
		if v, _ := s.VolumeByID(record.Volume); v.Unverified {
			s.verifyVolume(v, record)
		}
	}
	return nil, nil
}

// verifyVolume compares one volume with its record. The source of a clone must be verified first.
func (s *State) verifyVolume(v Volume, record chunk.Liveness) {
	v.Unverified = false
	put(s, v)

	// The copy of a move starts over. AdoptMove has a superseded volume verified again, under its new ID.
	if v.Purging || v.IsTarget() || v.Superseded() {
		return
	}

	if !record.Deleted && record.Flattened && s.needsOnlyItself(v) {
		v = s.adoptFlatten(v)
	}
	mismatch := s.mismatchOf(v, record)
	for _, n := range s.snapshotsOf(v) {
		if mismatch.losesSnapshots() || isDead(record.Dead, n.Seq) {
			s.markSnapshot(n)
		}
	}

	adoptSize(&v, record, mismatch)
	if v.Image.On { // its owner judges the head (doubt.go), so the lost rollbacks must not count at the next restore either
		v.Rewound = max(v.Rewound, record.Rollback)
	}
	s.markVolume(v, mismatch)
}

// mismatchOf returns the reason why the head of v is not what the state describes, or "".
func (s *State) mismatchOf(v Volume, record chunk.Liveness) Mismatch {
	switch {
	case record.Deleted:
		return Deleted
	case s.lostSource(v):
		return SourceDeleted
	case v.Image.On: // each save resets its head
		return v.Mismatch
	case record.Rollback > v.Rewound:
		return RolledBack
	}

	// A purge stores the last rollback first. If the drives know of later purges but not of that rollback, then
	// a cluster from an even older backup has continued the head without it.
	purgedSince := len(record.Dead) > 0 && record.Dead[len(record.Dead)-1].To >= v.Rewound
	if record.Rollback < v.Rewound && purgedSince {
		return RolledBack
	}
	return v.Mismatch
}

// lostSource reports whether v is a clone that reads from a snapshot whose data is gone, or is in another volume.
func (s *State) lostSource(v Volume) bool {
	if v.Parent == uuid.Nil {
		return false
	}
	source := s.snapshot(v.Parent)
	return source.Status == SnapshotError || s.volume(source.Volume).Superseded()
}

// needsOnlyItself reports whether a clone that the lost history has flattened has lost its source, and can do without it.
func (s *State) needsOnlyItself(v Volume) bool {
	return s.lostSource(v) && len(s.unflattenable(v)) == 0
}

// adoptFlatten frees a clone from its source, as the lost history has done. It returns the new record of v.
func (s *State) adoptFlatten(v Volume) Volume {
	parent := v.Parent
	v.dropParent()
	put(s, v)
	s.restage(v)
	s.erode(v.ID)
	s.leaveParent(parent)
	return s.volume(v.ID)
}

// adoptSize gives v the size to which the lost history has extended it. A read or a backup would otherwise
// omit the end of its data. The caller stores v.
func adoptSize(v *Volume, record chunk.Liveness, mismatch Mismatch) {
	if record.Resized <= v.Resized {
		return
	}
	v.Resized = record.Resized
	if mismatch != Deleted {
		v.Size = max(v.Size, record.Size)
	}
}

// isDead reports whether one of the ascending ranges contains seq.
func isDead(ranges []chunk.Range, seq chunk.Seq) bool {
	i := sort.Search(len(ranges), func(i int) bool { return ranges[i].To >= seq })
	return i < len(ranges) && ranges[i].From <= seq
}
