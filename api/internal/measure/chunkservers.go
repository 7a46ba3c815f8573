package measure

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// Chunkservers builds the reply of ListChunkservers. strangers are the rejected registrations.
func (c Cluster) Chunkservers(strangers []cluster.Stranger) client.ChunkserversReply {
	known := c.state.Chunkservers()
	answer := client.ChunkserversReply{Chunkservers: make([]client.Chunkserver, 0, len(known))}
	for _, stranger := range strangers {
		answer.Strangers = append(answer.Strangers, client.Stranger(stranger))
	}
	answer.Promised, answer.LossAccepted = c.state.Provisioned(), c.state.LossAccepted()
	answer.Unreadable, answer.MoreUnreadable = c.Unreadable(func(fsm.Volume) bool { return true })
	answer.Differing, answer.MoreDiffering = renderDiffering(c.state, c.presences)
	answer.Rebuild, answer.RebuildLimits = renderRebuild(plannedCopysets(c.state), known, c.presences), client.RebuildLimits(c.state.RebuildLimits())
	seeking := slices.ContainsFunc(c.state.AllPools(), func(p fsm.Pool) bool {
		copysets, _ := c.state.Seeking(p.Name)
		return len(copysets) > 0
	})
	members, primaries := make(map[chunk.ChunkserverID]int), make(map[chunk.ChunkserverID]int)
	for _, set := range c.state.AllCopysets() {
		primaries[set.Primary]++
		for _, member := range set.Members {
			members[member.Chunkserver]++
		}
	}
	for _, cs := range known {
		p, seen := c.presences[cs.ID]
		var unreachable []uint64
		for _, id := range p.Unreachable {
			if _, err := c.state.Chunkserver(id); err == nil { // presences can still name a removed chunkserver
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
			Crowded: p.Crowded, Churning: p.Churning, Slow: p.Slow, Forgetful: p.Forgetful || p.ForgetfulDrive || p.ForgetfulJournal,
			FreeFiles: p.FreeFiles, Files: p.Files, Search: (*client.Search)(p.Search), Unreachable: unreachable, Behind: behind, Links: links,
			Format: p.Format, Converting: p.Converting, Converted: p.Converted,
			Traffic: client.Traffic(p.Traffic), Recent: renderRecent(p.Recent), LastCopies: lastCopyPaths(c.state, p.LastCopies),
			Latency: uint64(p.Latency.Microseconds()), UsualLatency: uint64(p.UsualLatency.Microseconds()), Hung: uint64(p.Hung.Microseconds()),
			ReadLatency: uint64(p.ReadLatency.Microseconds()), ResyncDelay: client.ResyncDelay(p.ResyncDelay), ResyncIn: uint64(p.ResyncIn.Microseconds()),
			JournalDevice: p.JournalDevice, Gaps: p.Gaps, Unscrubbed: p.Unscrubbed,
			ForgetfulDrive: p.ForgetfulDrive, ForgetfulJournal: p.ForgetfulJournal, MissingFile: p.MissingFile,
			Resumed: p.Resumed, Returned: p.Returned,
		})
	}
	return answer
}

// renderRecent returns nil while the recent I/O is unknown.
func renderRecent(r cluster.RecentTraffic) *client.Recent {
	if r.Period == 0 {
		return nil
	}
	return &client.Recent{Period: uint64(r.Period.Microseconds()), Traffic: client.Traffic(r.Amounts)}
}
