package coordinator

import (
	"context"
	"reflect"
	"time"

	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// loadGrowth continues from the baselines that an earlier leader has recorded.
func (s *spaces) loadGrowth() error {
	return s.node.ReadLocal(func(state *fsm.State) error {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.recorded = state.Growth()
		s.ledger.ResumeGrowth(s.recorded)
		return nil
	})
}

// recordGrowth updates the baselines in the metadata. They stay the same while the same volumes grow.
func (s *spaces) recordGrowth(ctx context.Context) error {
	s.mu.Lock()
	classes, known := s.ledger.AdvanceGrowth(time.Now())
	s.mu.Unlock()
	if !known || reflect.DeepEqual(classes, s.recorded) {
		return nil
	}
	if _, err := s.node.Apply(ctx, fsm.RecordGrowth{Classes: classes}); err != nil {
		return err
	}
	s.recorded = classes
	return nil
}

// Footprints returns the space of each volume that has data on a class of drives, and the time that their
// growth covers. known is false until all volumes that are available have been measured.
func (c *Coordinator) Footprints(class string) (volumes []cluster.Footprint, period time.Duration, known bool) {
	l, err := c.current()
	if err != nil {
		return nil, 0, false
	}

	s := l.spaces
	s.mu.Lock()
	defer s.mu.Unlock()
	footprints, since, known := s.ledger.Footprints(class)
	if !known {
		return nil, 0, false
	}

	for f := range footprints {
		volumes = append(volumes, cluster.Footprint{Volume: f.Volume, Bytes: f.Bytes, Replaced: f.Replaced, Growth: f.Growth})
	}
	return volumes, max(0, time.Since(since)), true
}
