package transfer

import (
	"cmp"
	"context"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// A flattened clone has no parent, but still shares blocks with its family. Its first backup is therefore incremental
// to that of another member. The metadata only suggests that member. The drives report in which blocks the two differ.

// maxSiblings is the number of volumes that a flattened clone is compared with at most. One would not do, because
// the clones of several snapshots may alternate.
const maxSiblings = 8

// siblings has, by the ID of a clone without a backup, the volumes to compare it with.
type siblings map[string][]backup.Relative

// add makes the last ones of some volumes the siblings of f.
func (s siblings) add(f client.FileInfo, earlier []client.FileInfo) {
	for _, other := range slices.Backward(earlier[max(0, len(earlier)-maxSiblings):]) {
		s[f.ID] = append(s[f.ID], backup.Relative{ID: other.ID, Time: micros(f.Time)})
	}
}

// flattenedFamilies returns the flattened clones among some volumes together with their origin, by family, in their
// given order. It omits the families with only one of the volumes.
func flattenedFamilies(files []client.FileInfo) map[string][]client.FileInfo {
	families := make(map[string][]client.FileInfo)
	for _, f := range files {
		family := cmp.Or(f.Origin, f.ID)
		families[family] = append(families[family], f)
	}

	for family, members := range families {
		if len(members) == 1 {
			delete(families, family)
		}
	}
	return families
}

// chainFlattened makes each member of a family that the repository does not have yet follow the others, oldest first.
func (job *clusterBackup) chainFlattened(ctx context.Context, volumes map[string]*volumeEntry) {
	var files []client.FileInfo
	for _, v := range job.catalog.Volumes {
		files = append(files, job.files[v.ID])
	}
	slices.SortStableFunc(files, func(a, b client.FileInfo) int { return cmp.Compare(a.Time, b.Time) })

	for _, members := range flattenedFamilies(files) {
		var chain, missing []client.FileInfo
		for _, f := range members {
			if job.hasBackup(ctx, f) {
				chain = append(chain, f)
			} else {
				missing = append(missing, f)
			}
		}

		for _, f := range missing {
			if len(chain) > 0 {
				previous := volumes[chain[len(chain)-1].ID]
				volumes[f.ID].sibling, volumes[f.ID].rank = previous.ID, previous.rank+1
				job.siblings.add(f, chain)
			}
			chain = append(chain, f)
		}
	}
}

// hasBackup reports whether the repository is known to have a backup of a volume.
func (job *clusterBackup) hasBackup(ctx context.Context, f client.FileInfo) bool {
	if f.Backup == nil || f.Backup.Time == 0 {
		return false
	}

	has, err := job.to.Has(ctx, f.ID) // the cluster's record may be of another repository
	return has && err == nil
}

// comparingMembers returns a connection that compares each volume of a set with the earlier ones of its family.
func (c *Cluster) comparingMembers(set []client.FileInfo) *Cluster {
	if c.siblings != nil { // a run has chosen them
		return c
	}

	comparing := *c
	comparing.siblings = make(siblings)
	for _, members := range flattenedFamilies(set) {
		for i, f := range members {
			comparing.siblings.add(f, members[:i])
		}
	}
	return &comparing
}
