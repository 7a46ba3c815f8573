package history

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/localsnap/localsnap/api/client"
)

// A PrivateCopy identifies the source and the owner of a job's private copy. The history stores both, because the
// metadata forgets the copy when its job ends.
type PrivateCopy struct {
	Image string // the ID of the volume that has the image
	User  string
}

// A Ranking has the totals of all subjects for a period. The caller must fill in the names of volumes and drives.
type Ranking struct {
	total  *Frame
	peaks  map[Subject]uint64 // the highest slowness of each drive
	copies map[Subject]int    // the number of private copies that were merged into each volume
}

// Rank adds up the frames of p.
func (s *Store) Rank(p Period) *Ranking {
	v := s.view()
	defer v.close()
	m, peaks := newMerger(), make(map[Subject]uint64)
	for _, i := range p.intervals() {
		f := v.frame(i, p.Now, everything)
		if f == nil {
			continue
		}
		m.add(f)
		for s := range f.subjects {
			if s.isDrive() {
				peaks[s] = max(peaks[s], slowness(f.activity(s)))
			}
		}
	}
	return &Ranking{total: m.finish(), peaks: peaks, copies: make(map[Subject]int)}
}

// MergeCopies moves the requests of the selected private copies to the volumes of their images. id is that of the copy.
func (r *Ranking) MergeCopies(selected func(id string, c PrivateCopy) bool) {
	var merged []*figures
	for s, of := range r.total.subjects {
		isBusyCopy := of.private.Image != "" && of.active()
		if isBusyCopy && selected(s.name(), of.private) {
			merged = append(merged, of)
			delete(r.total.subjects, s)
		}
	}

	for _, of := range merged {
		image := Volume(of.private.Image)
		sum := r.total.of(image)
		sum.addTraffic(of.traffic)
		sum.latency.Add(of.latency)
		sum.longest = max(sum.longest, of.longest)
		r.copies[image]++
	}
}

// Lists returns the volumes that had requests, the busiest first, and the drives, the slowest first.
func (r *Ranking) Lists() (volumes []client.RankedVolume, drives []client.RankedDrive) {
	total := r.total
	for _, s := range total.sorted((*figures).stuck) {
		of := total.subjects[s]
		switch {
		case s.isDrive():
			id, _ := strconv.ParseUint(s.name(), 10, 64) // Drive has formatted it
			drives = append(drives, client.RankedDrive{Chunkserver: id, Activity: total.activity(s), PeakLatency: r.peaks[s]})
		case s.isVolume() && of.active():
			// A volume was quiet whenever a cut frame omitted it, so its rates are those of the whole period.
			of.observed = total.observed
			volumes = append(volumes, client.RankedVolume{ID: s.name(), Activity: total.activity(s), Copies: r.copies[s]})
		}
	}
	slices.SortStableFunc(drives, func(a, b client.RankedDrive) int { return cmp.Compare(slowness(b.Activity), slowness(a.Activity)) })
	return volumes, drives
}

// slowness ranks drives.
func slowness(a client.Activity) uint64 { return max(a.Latency, a.ReadLatency) }
