package backup

import (
	"slices"
	"strings"
	"time"
)

// Job limits a prune to the backups of one backup job. Those of other jobs, clusters and commands are
// neither deleted nor counted by its policy.
type Job struct {
	Cluster, Name string

	// Adopt, if it is not empty, is a directory. The cluster's other backups of the volumes below it then
	// count as the job's.
	Adopt string

	// Minimum, if it is not nil, is a policy that retains further backups, by the times of their uploads.
	// A cluster's administrator can choose the time of a snapshot, but not that of an upload.
	Minimum func(times []time.Time) []bool

	// GuardDays extends Minimum, so that further runs cannot displace the good backup of a day. It retains each
	// backup for 24 hours after its upload, and the first upload of each UTC day of which Minimum retains any.
	GuardDays bool
}

// retains applies Minimum and GuardDays to the times of some uploads, newest first.
func (j Job) retains(uploads []time.Time, now time.Time) []bool {
	kept := j.Minimum(uploads)
	if !j.GuardDays {
		return kept
	}

	const day = 24 * time.Hour
	dayOf := func(i int) int64 { return uploads[i].Truncate(day).Unix() }
	counted := make(map[int64]bool)
	for i, uploaded := range uploads {
		if kept[i] {
			counted[dayOf(i)] = true
		}
		firstOfDay := i == len(uploads)-1 || dayOf(i+1) != dayOf(i)
		recent := now.Sub(uploaded) < day
		if recent || firstOfDay && counted[dayOf(i)] {
			kept[i] = true
		}
	}
	return kept
}

// findForeign sets p.foreign.
func (p *policy) findForeign() {
	p.foreign = make(map[*entry]bool)
	if p.Job == nil {
		return
	}
	for _, volume := range p.manifests.volumes {
		// Earlier versions did not record the cluster, but a volume's ID is unique across clusters.
		local := slices.ContainsFunc(volume, func(e *entry) bool { return e.Cluster == p.Job.Cluster })
		for _, e := range volume {
			adopted := p.Job.Adopt != "" && strings.HasPrefix(e.Volume, strings.TrimSuffix(p.Job.Adopt, "/")+"/")
			p.foreign[e] = !local || e.Job != p.Job.Name && !adopted
		}
	}
}

// selectMinimum selects the backups of one volume's history that the job's Minimum retains.
func (p *policy) selectMinimum(history []*entry, selected map[*entry]bool) {
	if p.Job == nil || p.Job.Minimum == nil {
		return
	}

	own := without(history, func(e *entry) bool { return p.foreign[e] })
	slices.SortStableFunc(own, func(a, b *entry) int { return a.object.Time.Compare(b.object.Time) })
	slices.Reverse(own)
	uploads := make([]time.Time, len(own))
	for i, e := range own {
		uploads[i] = e.object.Time
	}
	for i, keep := range p.Job.retains(uploads, p.now) {
		if keep {
			selected[own[i]] = true
		}
	}
}
