package actions

import (
	"context"
	"maps"
	"math"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// listChunkservers reports the state of all chunkservers.
func listChunkservers(*params) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		presences, err := m.Presences()
		if err != nil {
			return nil, err
		}
		strangers, err := m.Strangers()
		if err != nil {
			return nil, err
		}
		var answer client.ChunkserversReply
		err = m.Read(ctx, func(s *fsm.State) error {
			answer = measure.NewCluster(s, presences).Chunkservers(strangers)
			return nil
		})
		if by, known := m.Taken(); known {
			for _, n := range by {
				answer.Taken += n
			}
		}
		return &answer, err
	}
}

// listAttachments reports gateways, open volumes and snapshots with their I/O, and reservations.
func listAttachments(*params) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		gateways, err := m.Gateways()
		if err != nil {
			return nil, err
		}
		answer := &client.AttachmentsReply{}
		for _, id := range slices.Sorted(maps.Keys(gateways)) {
			if g := gateways[id]; g.Connected {
				answer.Gateways = append(answer.Gateways, client.Gateway{ID: id, Host: g.Host, Version: g.Build})
			}
		}
		err = m.Read(ctx, func(s *fsm.State) error {
			if answer.Attachments, err = renderAttachments(s, slices.Collect(s.GatewayAttachments()), gateways); err != nil {
				return err
			}
			reserved, _, err := s.Reservations(fsm.ReservationFilter{}, fsm.Page{Limit: math.MaxInt})
			for _, r := range reserved {
				answer.Reservations = append(answer.Reservations, renderReservation(r))
			}
			return err
		})
		return answer, err
	}
}

// drainChunkserver starts or cancels the migration of a chunkserver's replicas.
func drainChunkserver(p *params) operation {
	return just(fsm.DrainChunkserver{Chunkserver: p.chunkserver(), Draining: !p.flag("Cancel")})
}

// removeChunkserver unregisters an empty or lost chunkserver. The coordinator checks that it is
// not connected.
func removeChunkserver(p *params) operation {
	return just(fsm.RemoveChunkserver{Chunkserver: p.chunkserver(), Lost: p.flag("Lost"), Pool: p.optional("Pool")})
}

// listCopysets reports the members of each copyset and, with Verify, compares their replicas.
func listCopysets(p *params) operation {
	verify := p.flag("Verify")
	return func(ctx context.Context, m Metadata) (_ reply, err error) {
		var verdicts map[chunk.CopysetID]cluster.Verdict
		if verify {
			if verdicts, err = m.Verify(ctx); err != nil {
				return nil, err
			}
		}
		presences, err := m.Presences()
		if err != nil {
			return nil, err
		}
		var answer client.CopysetsReply
		err = m.Read(ctx, func(s *fsm.State) error {
			answer = measure.NewCluster(s, presences).Copysets(verdicts)
			return nil
		})
		return &answer, err
	}
}

// limitRebuild sets the rates at which chunkservers receive data for resyncs.
func limitRebuild(p *params) operation {
	return just(fsm.LimitRebuild{Rebuild: p.number("Rebuild", math.MaxInt64, 0), Rebalance: p.number("Rebalance", math.MaxInt64, 0)})
}
