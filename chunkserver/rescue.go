package chunkserver

import (
	"context"
	"errors"
	"math/bits"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// The primary repairs a part when a resync reaches it, which can be too late. If the stale replica has
// missed a flatten, it has the clone's blocks only in the parent, and it frees those first if the parent
// is gone. So before a stale replica frees anything, it waits until the primary has copied the blocks that
// it needs for its repairs.

// awaitRescue waits until the primary has made its repairs.
func (p *pull) awaitRescue(ctx context.Context) error {
	req := wire.Rescue{Stream: p.stream, Trusted: p.copyset.server.store.Trusted(p.stream.Copyset)}
	for more := true; more; {
		var next wire.Continued
		if err := p.copyset.server.callPeer(ctx, p.primary, wire.KindRescue, req, &next); err != nil {
			return err
		}
		req.After, more = next.After, next != wire.Continued{}
	}
	return nil
}

// rescue repairs the known corrupt blocks of a copyset. If no other member is in sync, it also verifies
// the blocks that flattens have added since the caller's replica became stale.
func (s *Server) rescue(ctx context.Context, req wire.Rescue) (wire.Continued, error) {
	if err := s.visible(ctx, req.Stream); err != nil {
		return wire.Continued{}, err
	}
	c := s.known(req.Copyset)
	damaged, _, err := s.store.Damaged()
	if err != nil {
		return wire.Continued{}, err
	}
	var changed []chunk.Survey
	if len(c.inSyncPeers()) == 0 {
		changed, err = s.store.Changes(c.id, req.After, surveyed, req.Trusted)
		if errors.Is(err, store.ErrChangesUnknown) {
			changed, err = s.store.Survey(c.id, req.After, surveyed, req.Trusted)
		}
		if err != nil {
			return wire.Continued{}, err
		}
	}
	var end wire.Continued
	if len(changed) > 0 {
		end.After = changed[len(changed)-1].Ref
	}
	refs := slices.DeleteFunc(damaged[c.id], func(ref chunk.Ref) bool {
		return ref.Compare(req.After) <= 0 || len(changed) > 0 && ref.Compare(end.After) > 0
	})
	layers := make(map[chunk.Ref][]chunk.LayerSurvey)
	for _, survey := range changed {
		refs, layers[survey.Ref] = append(refs, survey.Ref), survey.Layers
	}
	slices.SortFunc(refs, chunk.Ref.Compare)
	next, err := workThrough(slices.Compact(refs), func(ref chunk.Ref) error { return c.rescueChunk(ctx, ref, layers[ref]) })
	if next == (wire.Continued{}) {
		next = end
	}
	return next, err
}

// rescueChunk repairs a chunk that a flatten may have changed. It verifies the fresh parts of layers.
func (c *copyset) rescueChunk(ctx context.Context, ref chunk.Ref, layers []chunk.LayerSurvey) error {
	local := c.server.store
	if inherits, err := local.Inherits(ref); err != nil || !inherits {
		return err
	}
	for n := 0; n < len(layers) && layers[n].Seq <= 1; n++ {
		for m := layers[n].Fresh; m != 0; m &= m - 1 {
			// Outline records the corrupt blocks.
			if _, err := local.Outline(chunk.Part{Ref: ref, Seq: layers[n].Seq, Part: uint8(bits.TrailingZeros64(m))}); err != nil {
				return err
			}
		}
	}
	return c.repairChunk(ctx, ref)
}
