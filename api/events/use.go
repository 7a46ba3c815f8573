package events

import (
	"context"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// sampleUse records the use of each measured pool that has no sample for today.
func (w *Watcher) sampleUse(ctx context.Context, pools []client.Pool) error {
	c := fsm.RecordUse{Day: uint64(time.Now().Unix()) / (24 * 3600), Bytes: make(map[string]uint64)}
	err := w.Metadata.ReadLocal(func(s *fsm.State) error {
		for _, p := range pools {
			samples := s.UseHistory(p.Name)
			sampled := len(samples) > 0 && samples[len(samples)-1].Day == c.Day
			if !sampled && !p.Unmeasured && p.Copysets > 0 {
				c.Bytes[p.Name] = p.Used
			}
		}
		return nil
	})
	if err == nil && len(c.Bytes) > 0 {
		_, err = w.Metadata.Do(ctx, c)
	}
	return err
}
