package transfer

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// A unit is what one worker of BackupAll backs up: a volume, or all members of a group.
type unit struct {
	volumes []volumeEntry
	work    uint64 // estimated bytes to read
	small   bool   // all its volumes are; see isSmall

	// after has the units of the volumes from which these were cloned, and those of their siblings.
	// A clone waits for them, because its first backup then reads only what differs from theirs.
	after []*unit
	done  chan struct{} // closed when the unit has been attempted
}

// schedule returns the units of the catalog, in the order in which they should begin. It announces their work.
func (job *clusterBackup) schedule(ctx context.Context) []*unit {
	var parentsFirst []volumeEntry
	for _, generation := range job.catalog.generations() {
		slices.SortStableFunc(generation, func(a, b volumeEntry) int { return cmp.Compare(a.rank, b.rank) })
		parentsFirst = append(parentsFirst, generation...)
	}

	estimates := make(map[string]uint64)
	for _, v := range parentsFirst {
		estimates[v.ID] = job.estimate(ctx, job.files[v.ID], job.to, job.work)
		job.work.Expect(v.ID, estimates[v.ID])
	}

	units := orderByWork(parentsFirst, func(v volumeEntry) uint64 { return estimates[v.ID] })
	for _, u := range units {
		u.small = !slices.ContainsFunc(u.volumes, func(v volumeEntry) bool { return !isSmall(job.files[v.ID]) })
	}
	return units
}

// isSmall reports whether a volume has so little data that its block lists take little memory. Its backup then
// consists mostly of round trips and flushes. The space of a clone omits the data of its parent.
func isSmall(f client.FileInfo) bool {
	return f.Space != nil && f.Space.Used < smallVolume && f.Status == client.FileDone
}

// orderByWork divides volumes into units, and sorts those by their work, so that a large volume does not
// delay small ones. Parents must precede their clones in volumes. Each unit follows those that it waits for.
func orderByWork(volumes []volumeEntry, work func(volumeEntry) uint64) []*unit {
	units := unitsOf(volumes)
	earlier := make(map[string]*unit) // by volume ID; waiting only for these rules out a cycle of groups
	for _, u := range units {
		var longestWait uint64
		for _, v := range u.volumes {
			u.work += work(v)
			for _, id := range []string{v.Parent, v.sibling} {
				if relative := earlier[id]; relative != nil {
					u.after = append(u.after, relative)
					longestWait = max(longestWait, relative.work)
				}
			}
		}
		u.work += longestWait
		for _, v := range u.volumes {
			earlier[v.ID] = u
		}
	}
	slices.SortStableFunc(units, func(a, b *unit) int { return cmp.Compare(a.work, b.work) })
	return units
}

// unitsOf returns the units of some volumes. A group takes the position of its last member.
func unitsOf(volumes []volumeEntry) (units []*unit) {
	groups := make(map[groupKey]*unit)
	for _, v := range slices.Backward(volumes) {
		u := groups[v.group()]
		if u == nil || v.Group == "" {
			u = &unit{done: make(chan struct{})}
			groups[v.group()] = u
			units = append(units, u)
		}
		u.volumes = slices.Insert(u.volumes, 0, v)
	}
	slices.Reverse(units)
	return units
}

// smallVolume is the amount of data below which a closer estimate is not worth a request.
const smallVolume = 64 << 20

// estimate returns roughly how many bytes the backup of a volume will read. It errs on the high side.
func (c *Cluster) estimate(ctx context.Context, f client.FileInfo, to *backup.Repository, w *backup.Work) uint64 {
	if f.Space == nil {
		return f.FileLength
	}
	if len(c.siblings[f.ID]) > 0 && !w.Full {
		return f.Space.Free()
	}
	used := f.Space.Used
	if used < smallVolume || f.Backup == nil || w.Full {
		return used
	}
	found, err := get(ctx, c, c.API.GetSpace, client.SpaceRequest{User: c.User, File: f.File})
	if err != nil || found.Now == nil { // the backup itself reports what is wrong
		return used
	}
	used = found.Now.Used
	unchecked := 1.0 // the share of the previous backup that this one will not read
	if period := w.CheckPeriod; period > 0 {
		elapsed := min(max(time.Since(micros(f.Backup.Time)), 0), period)
		unchecked -= float64(elapsed) / float64(period)
	}
	for _, s := range slices.Backward(found.Snapshots) {
		if strings.HasPrefix(s.Name, prefix(to)) {
			return used - min(used, uint64(unchecked*float64(s.Current)))
		}
	}
	return used
}

// smallPerVolume is the number of small units that run in the place of one other unit. Their requests overlap, and the
// metadata servers commit their commands in common flushes.
const smallPerVolume = 16

// runInOrder calls do for a few units at a time, and stops at the first error.
func runInOrder(ctx context.Context, units []*unit, do func(context.Context, []volumeEntry) error) error {
	group, inner := errgroup.WithContext(ctx)
	places := semaphore.NewWeighted(volumesAtOnce * smallPerVolume)
	for _, u := range units {
		needed := int64(smallPerVolume)
		if u.small {
			needed = 1
		}
		if places.Acquire(inner, needed) != nil {
			break
		}

		group.Go(func() error {
			defer places.Release(needed)
			defer close(u.done)
			for _, parent := range u.after {
				<-parent.done // it has begun, and ends with inner at the latest
			}
			if inner.Err() != nil {
				return nil
			}
			return do(inner, u.volumes)
		})
	}
	return cmp.Or(group.Wait(), ctx.Err())
}
