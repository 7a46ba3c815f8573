package fleet

import (
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A member is outvoted if its content differs from that of all other in-sync members (see wire.Difference). The leader
// takes it out, which ends its reads, and then resyncs it like any other. Its drive gets no backoff and no blame, because
// the other two may be the ones that have lost a write.

// takeOutOutvoted adds the configurations that take outvoted members out to the planned ones. It omits a copyset that
// changes anyway. Its primary compares the replicas again in the next epoch.
func (f *Fleet) takeOutOutvoted(planned []chunk.Copyset) []chunk.Copyset {
	outvoted := f.reportedOutvoted()
	f.last.outvoted = outvoted
	if len(outvoted) == 0 {
		return planned
	}
	for _, config := range planned {
		delete(outvoted, config.ID)
	}

	for _, id := range slices.Sorted(maps.Keys(outvoted)) {
		if next, ok := f.last.withoutOutvoted(f.copysets[id], outvoted[id]); ok {
			planned = append(planned, next)
		}
	}
	return planned
}

// reportedOutvoted returns the members that are outvoted in the present epoch of their copyset.
func (f *Fleet) reportedOutvoted() (outvoted map[chunk.CopysetID]chunk.ChunkserverID) {
	for _, s := range f.sessions {
		for _, d := range s.Sign.Differences {
			if int(d.Copyset) >= len(f.copysets) {
				continue
			}
			if config := &f.copysets[d.Copyset]; d.Epoch == config.Epoch && config.Member(d.Outvoted) != nil {
				set(&outvoted, d.Copyset, d.Outvoted)
			}
		}
	}
	return outvoted
}

// withoutOutvoted returns config with one member out. ok is false unless at least two others are in sync, and all of
// those work and reach each other.
func (o *outlook) withoutOutvoted(config chunk.Copyset, id chunk.ChunkserverID) (next chunk.Copyset, ok bool) {
	next = config
	next.Epoch, next.Members = config.Epoch+1, slices.Clone(config.Members)
	next.Member(id).State = chunk.Out
	majority := InSync(next)
	if len(majority) < redundant {
		return next, false
	}

	if next.Primary == id {
		next.Primary = majority[0].Chunkserver
	}
	fails := func(listed chunk.Member) bool {
		m := o.judge(config, listed)
		return !m.sound() || o.partitioned(next.Primary, m.Chunkserver)
	}
	return next, !slices.ContainsFunc(majority, fails)
}
