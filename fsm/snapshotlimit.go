package fsm

import (
	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

const (
	// maxSnapshotLimit is the upper bound for Settings.SnapshotLimit. One chunk operation must be
	// able to carry the views of the head and of all snapshots.
	maxSnapshotLimit = chunk.MaxViews - 1
	// maxSystemSnapshots is the maximum number of system snapshots per volume.
	maxSystemSnapshots = 2048
)

// The owner of a protected volume cannot use up all its snapshots. The schedule has maxSystemSnapshots to itself,
// and administrators have a reserve. The same holds for the other members of the volume's group.
const (
	// adminReserve is the number of further system snapshots for moves and for administrators' backups.
	adminReserve = 64
	// maxUnreserved replaces maxSnapshotLimit for the owner.
	maxUnreserved = maxSnapshotLimit - maxSystemSnapshots - adminReserve
)

// countSnapshots counts the snapshots of v. The hidden ones count as user snapshots.
func (s *State) countSnapshots(v Volume) (user, system int) {
	return s.count(bySeq, visible(v.ID)) + s.count(bySeq, hidden(v.ID)), s.count(bySeq, made(v.ID))
}

// checkSnapshotLimit returns an error if v has too many snapshots to get another one from a maker.
func (s *State) checkSnapshotLimit(v Volume, by Maker) error {
	user, system := s.countSnapshots(v)
	had, limit := user, s.Settings().SnapshotLimit
	if by != ByUser {
		had, limit = system, maxSystemSnapshots
	}

	total, totalLimit := user+system, maxSnapshotLimit
	crowded := had >= limit || total >= maxUnreserved
	if crowded && s.inProtectedGroup(v) {
		switch by {
		case ByMove:
			return s.checkAdminReserve(v)
		case BySchedule:
			had = len(s.madeBy(v, BySchedule))
		default:
			totalLimit = maxUnreserved
		}
	}

	switch {
	case had < limit && total < totalLimit:
		return nil
	case by == ByUser:
		return v.errSnapshotLimit(had, s.adviseAtLimit(v))
	}
	return v.errSnapshotLimit(had, "delete some first")
}

// checkAdminReserve is checkSnapshotLimit for a snapshot that may use adminReserve.
func (s *State) checkAdminReserve(v Volume) error {
	user, system := s.countSnapshots(v)
	unscheduled := system - len(s.madeBy(v, BySchedule))

	withinReserve := unscheduled < maxSystemSnapshots+adminReserve
	sparesSchedule := user+unscheduled < maxSnapshotLimit-maxSystemSnapshots
	if withinReserve && sparesSchedule {
		return nil
	}
	return v.errSnapshotLimit(user+unscheduled, "delete some first")
}

func (v Volume) errSnapshotLimit(count int, advice string) error {
	return refuse(SnapshotLimit, "%s has %s, which is the limit: %s", v.Path, english.Plural(count, "snapshot", ""), advice)
}

// A CrowdedImageVolume is an image volume whose saves will stop at the limit of snapshots, because clones keep its
// deleted images.
type CrowdedImageVolume struct {
	Volume    Volume
	Snapshots int      // those that count toward the limit
	Deleted   int      // those of them that remain only for clones
	Clones    int      // the clones of the deleted images, including those in /RecycleBin
	Oldest    []string // the paths of a few clones of the oldest deleted images
}

// CrowdedImageVolumes returns one page of the image volumes in which deleted images take at least half of the snapshots
// that the other images leave free, sorted by path, and their total number.
func (s *State) CrowdedImageVolumes(p Page) (crowded []CrowdedImageVolume, total int) {
	limit := s.Settings().SnapshotLimit
	s.scan(byImage, imageGroup(allUsers, false), "", func(_, value []byte) bool {
		id := chunk.VolumeID(fromNumber(value))
		deleted := s.count(bySeq, hidden(id))
		if deleted == 0 || 2*deleted < limit-s.count(bySeq, visible(id)) {
			return true
		}

		if total >= p.Offset && len(crowded) < p.Limit {
			crowded = append(crowded, s.describeCrowded(s.volume(id)))
		}
		total++
		return true
	})
	return crowded, total
}

func (s *State) describeCrowded(v Volume) CrowdedImageVolume {
	deleted := s.uuids(bySeq, hidden(v.ID))
	c := CrowdedImageVolume{Volume: v, Deleted: len(deleted)}
	c.Snapshots, _ = s.countSnapshots(v)

	var oldest []chunk.VolumeID
	for _, image := range deleted {
		for _, group := range []string{children(image, true), children(image, false)} {
			c.Clones += s.count(byParent, group)
			if wanted := maxAbridged - len(oldest); wanted > 0 {
				oldest = append(oldest, s.idsFrom(byParent, group, 0, wanted)...)
			}
		}
	}

	for _, id := range oldest {
		c.Oldest = append(c.Oldest, s.volume(id).Path)
	}
	return c
}
