package fsm

const (
	metaRebuildRate   = "rebuild rate"
	metaRebalanceRate = "rebalance rate"

	// minRebuildRate is the lowest limit, in bytes per second.
	minRebuildRate = 1 << 20
)

// LimitRebuild caps the rate at which each chunkserver receives data for resyncs, in bytes per
// second. Zero means no limit.
type LimitRebuild struct {
	Rebuild   uint64 // for copysets that are missing a replica
	Rebalance uint64 // for all others
}

// RebuildLimits returns the limits in effect.
func (s *State) RebuildLimits() LimitRebuild {
	return LimitRebuild{Rebuild: s.meta(metaRebuildRate), Rebalance: s.meta(metaRebalanceRate)}
}

func (c LimitRebuild) apply(s *State) (any, error) {
	for _, rate := range []uint64{c.Rebuild, c.Rebalance} {
		if rate != 0 && rate < minRebuildRate {
			return nil, refuse(InvalidArgument, "a resync limit of %d bytes per second is too low: use at least %d, or 0 for no limit", rate, minRebuildRate)
		}
	}
	s.setMeta(metaRebuildRate, c.Rebuild)
	s.setMeta(metaRebalanceRate, c.Rebalance)
	return nil, nil
}
