package coordinator

import (
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A disk that reconnects during a pause leaves its first claim waiting. That claim must not take the volume
// from the second one.
func TestClaimThatWaitedFencesNothing(t *testing.T) {
	virtual(t, func(t *testing.T) {
		d := newDiskGateways(t)
		disk := d.reserve("1", uuid.Nil)
		l, err := d.c.current()
		if err != nil {
			t.Fatal(err)
		}
		l.gateways.pause(d.volume.ID)
		results := make(chan error)
		for range 2 {
			go func() {
				_, err := d.open(d.first, disk)
				results <- err
			}()
		}
		for range 2 {
			wantRefusal(t, "a claim that has waited", <-results, wire.ErrUnavailable)
		}
		if n := d.fences(); n != 0 {
			t.Errorf("the disk is fenced in %d copysets", n)
		}
		if _, err := d.open(d.first, disk); err != nil {
			t.Errorf("the repeated claim: %v", err)
		}
	})
}
