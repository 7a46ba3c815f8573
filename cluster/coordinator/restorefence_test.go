package coordinator

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// withPlaceholders creates five volumes while no coordinator leads. The third has a known writer, and the others have
// placeholders.
func (r *rig) withPlaceholders() (ids []chunk.VolumeID) {
	c, depose := r.lead()
	for i := range 5 {
		ids = append(ids, r.makeVolume(c, fmt.Sprint("/v", i), 0))
	}
	depose()

	for i := range ids {
		writer := fsm.Attach{Path: fmt.Sprint("/v", i), Gateway: "unknown"}
		if i == 2 {
			writer.Gateway, writer.Session = "known", uuid.New()
		}
		if _, err := r.node.Apply(r.t.Context(), writer); err != nil {
			r.t.Fatal(err)
		}
	}
	return ids
}

// placeholders returns the number of volumes that wait for their fence.
func (r *rig) placeholders() (n int) {
	r.node.ReadLocal(func(s *fsm.State) error {
		n = len(slices.DeleteFunc(s.Attachments(), func(a fsm.Attachment) bool { return !a.IsPlaceholder() }))
		return nil
	})
	return n
}

// acceptedFences counts the fences that the copysets have accepted, by the volumes that they cover.
func (p *fakePool) acceptedFences() map[chunk.VolumeRange]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	counts := make(map[chunk.VolumeRange]int)
	for _, op := range p.ops {
		counts[fencedBy(op)]++
	}
	return counts
}

func fencedBy(op chunk.Op) chunk.VolumeRange {
	if op.Token.Seq == chunk.MaxSeq {
		return chunk.VolumeRange{First: op.Ref.Volume, Last: op.Ref.Volume}
	}
	tag := chunk.VolumeRange{}.Fence(0).Ref.Volume
	return chunk.VolumeRange{First: op.Ref.Volume &^ tag, Last: chunk.VolumeID(op.Token.Seq)}
}

func TestRestoreFencesRunsOfVolumes(t *testing.T) {
	type span [2]int // positions of the first and the last volume
	for name, test := range map[string]struct {
		rejected span // a range fence that the copysets reject
		want     []span
	}{
		"no earlier fence": {want: []span{{0, 1}, {3, 4}}},
		"an earlier fence": {rejected: span{0, 1}, want: []span{{0, 0}, {1, 1}, {3, 4}}},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				r := newRig(t)
				ids := r.withPlaceholders()
				volumes := func(s span) chunk.VolumeRange { return chunk.VolumeRange{First: ids[s[0]], Last: ids[s[1]]} }
				r.pool.onSubmit(func(_ context.Context, op chunk.Op) error {
					if test.rejected != (span{}) && fencedBy(op) == volumes(test.rejected) {
						return chunk.ErrFenced
					}
					return nil
				})

				r.lead()
				r.await("the end of the placeholders", func() bool { return r.placeholders() == 0 })

				want := make(map[chunk.VolumeRange]int)
				for _, s := range test.want {
					want[volumes(s)] = poolSize
				}
				if got := r.pool.acceptedFences(); !maps.Equal(got, want) {
					t.Errorf("the copysets have the fences %v, want %v", got, want)
				}
			})
		})
	}
}

func TestPlaceholderOutlastsAMissingFence(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		r.withPlaceholders()

		r.pool.let(7, false)
		c, depose := r.lead()
		time.Sleep(time.Minute)
		if counted, err := c.Unfenced(); r.placeholders() != 4 || counted != 4 {
			t.Errorf("one copyset has no fence, but %d placeholders remain, and the leader counts %d: %v", r.placeholders(), counted, err)
		}

		depose()
		r.pool.let(7, true)
		r.lead()
		r.await("the next leader's fences", func() bool { return r.placeholders() == 0 })
	})
}
