package api

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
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
			answer = Chunkservers(s, presences, strangers)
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

// Chunkservers builds the reply of ListChunkservers from the metadata, the leader's view of each
// chunkserver and the rejected registrations.
func Chunkservers(s *fsm.State, presences map[chunk.ChunkserverID]cluster.Presence, strangers []cluster.Stranger) client.ChunkserversReply {
	known := s.Chunkservers()
	answer := client.ChunkserversReply{Chunkservers: make([]client.Chunkserver, 0, len(known))}
	for _, s := range strangers {
		answer.Strangers = append(answer.Strangers, client.Stranger(s))
	}
	answer.Promised, answer.LossAccepted = s.Provisioned(), s.LossAccepted()
	answer.Unreadable, answer.MoreUnreadable = renderUnreadable(s, presences, func(fsm.Volume) bool { return true })
	answer.Differing, answer.MoreDiffering = renderDiffering(s, presences)
	answer.Rebuild, answer.RebuildLimits = renderRebuild(plannedCopysets(s), known, presences), client.RebuildLimits(s.RebuildLimits())
	seeking := slices.ContainsFunc(s.AllPools(), func(p fsm.Pool) bool {
		copysets, _ := s.Seeking(p.Name)
		return len(copysets) > 0
	})
	members, primaries := make(map[chunk.ChunkserverID]int), make(map[chunk.ChunkserverID]int)
	for _, set := range s.AllCopysets() {
		primaries[set.Primary]++
		for _, member := range set.Members {
			members[member.Chunkserver]++
		}
	}
	for _, cs := range known {
		p, seen := presences[cs.ID]
		var unreachable []uint64
		for _, id := range p.Unreachable {
			if _, err := s.Chunkserver(id); err == nil { // presences can still name a removed chunkserver
				unreachable = append(unreachable, uint64(id))
			}
		}
		for _, v := range p.Vetoes {
			answer.Vetoes = append(answer.Vetoes, client.Veto{Copyset: uint64(v.Copyset), Rule: v.Rule})
		}
		var links []client.Link
		for _, l := range p.Links {
			links = append(links, client.Link(l))
		}
		var behind []uint64
		for _, id := range p.Behind {
			behind = append(behind, uint64(id))
		}
		answer.Chunkservers = append(answer.Chunkservers, client.Chunkserver{
			ID: uint64(cs.ID), Address: cs.Address, Host: cs.Host, Zone: cs.Zone, Class: cs.Class, Boot: p.Boot, Connected: p.Connected, Unheard: p.Unheard || !seen, Silent: uint64(p.Silent / time.Microsecond),
			Away: uint64(p.Away / time.Microsecond), ReplacedIn: uint64(p.Replaced / time.Microsecond),
			Draining: cs.Draining, Awaited: cs.Awaited && seeking || cs.Unreported, Copysets: members[cs.ID], Primaries: primaries[cs.ID], Used: p.Used, Free: p.Free,
			Full: p.Full, Margin: p.Margin, Version: p.Build, Damaged: p.Damaged, Unmended: p.Unmended,
			Crowded: p.Crowded, Slow: p.Slow, Forgetful: p.Forgetful || p.ForgetfulDrive || p.ForgetfulJournal,
			FreeFiles: p.FreeFiles, Files: p.Files, Search: (*client.Search)(p.Search), Unreachable: unreachable, Behind: behind, Links: links,
			Format: p.Format, Outdated: p.Outdated, Converting: p.Converting, Converted: p.Converted,
			Traffic: client.Traffic(p.Traffic), LastCopies: lastCopyPaths(s, p.LastCopies),
			Latency: uint64(p.Latency.Microseconds()), UsualLatency: uint64(p.UsualLatency.Microseconds()), Hung: uint64(p.Hung.Microseconds()),
			ReadLatency: uint64(p.ReadLatency.Microseconds()), ResyncDelay: client.ResyncDelay(p.ResyncDelay), ResyncIn: uint64(p.ResyncIn.Microseconds()),
			JournalDevice: p.JournalDevice, Gaps: p.Gaps, Unscrubbed: p.Unscrubbed,
			ForgetfulDrive: p.ForgetfulDrive, ForgetfulJournal: p.ForgetfulJournal, MissingFile: p.MissingFile,
		})
	}
	return answer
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
			if answer.Attachments, err = renderAttachments(s, s.Attachments(), gateways); err != nil {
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
			answer = Copysets(s, verdicts)
			return nil
		})
		for _, set := range answer.Copysets {
			for i, member := range set.Members {
				if p := presences[chunk.ChunkserverID(member.Chunkserver)]; isBehind(&p, chunk.CopysetID(set.ID)) {
					set.Members[i].State = client.MemberOut
				}
			}
		}
		return &answer, err
	}
}

// isBehind reports whether a chunkserver has only an older copy of its replica of a copyset.
func isBehind(p *cluster.Presence, id chunk.CopysetID) bool {
	_, found := slices.BinarySearch(p.Behind, id)
	return found
}

// Copysets builds the reply of ListCopysets. verdicts may be nil.
func Copysets(s *fsm.State, verdicts map[chunk.CopysetID]cluster.Verdict) client.CopysetsReply {
	answer, fallbacks := client.CopysetsReply{Copysets: []client.Copyset{}}, s.Fallbacks()
	for _, p := range s.AllPools() {
		for _, set := range s.Copysets(p.Name) {
			answer.Copysets = append(answer.Copysets, renderCopyset(p, set, fallbacks[set.ID], verdicts[set.ID]))
		}
	}
	slices.SortFunc(answer.Copysets, func(a, b client.Copyset) int { return cmp.Compare(a.ID, b.ID) })
	return answer
}

func renderCopyset(p fsm.Pool, set chunk.Copyset, fallback fsm.Fallback, verdict cluster.Verdict) client.Copyset {
	rendered := client.Copyset{
		ID: uint64(set.ID), Pool: p.Name, Epoch: uint64(set.Epoch), Primary: uint64(set.Primary), Members: []client.CopysetMember{}, Copies: client.Copies(verdict),
		Replicas: int(set.Replicas), StaleSince: fallback.Since,
	}
	for _, id := range fallback.Chunkservers {
		rendered.Fallback = append(rendered.Fallback, uint64(id))
	}
	for _, m := range set.Members {
		rendered.Members = append(rendered.Members, client.CopysetMember{Chunkserver: uint64(m.Chunkserver), State: client.MemberState(m.State)})
	}
	return rendered
}
