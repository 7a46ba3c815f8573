package coordinator

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/fleet"
)

// Presences returns the status of all chunkservers.
func (c *Coordinator) Presences() (map[chunk.ChunkserverID]cluster.Presence, error) {
	l, err := c.current()
	if err != nil {
		return nil, err
	}
	cs := l.chunkservers
	cs.mu.Lock()
	defer cs.mu.Unlock()

	presences := Presences(cs.fleet, time.Now())
	for id, p := range presences {
		if session := cs.chunkserver(id); session != nil {
			p.Recent = session.traffic.recent
			presences[id] = p
		}
	}
	return presences, nil
}

// Copysets returns the configurations of all copysets, indexed by ID. The caller must not modify them.
func (c *Coordinator) Copysets() ([]chunk.Copyset, error) {
	l, err := c.current()
	if err != nil {
		return nil, err
	}
	l.chunkservers.mu.Lock()
	defer l.chunkservers.mu.Unlock()
	return l.chunkservers.fleet.Copysets(), nil
}

// Presences returns the status of all chunkservers in f.
func Presences(f *fleet.Fleet, now time.Time) map[chunk.ChunkserverID]cluster.Presence {
	presences := make(map[chunk.ChunkserverID]cluster.Presence)
	for id, seen := range f.Presences(now) {
		if seen.Session == nil {
			presences[id] = cluster.Presence{Unheard: seen.Unheard, Away: seen.Away, Replaced: seen.Replaced}
			continue
		}
		sign := seen.Sign
		corrupt, unlocated := corruptionOf(seen.Session)
		presences[id] = cluster.Presence{
			Connected: true, Boot: seen.Said.Boot, Build: seen.Said.Build, Silent: seen.Silent,
			Used: sign.Used, Free: sign.Free, Capacity: sign.Capacity(), Full: sign.Full, Margin: sign.Margin, Churning: seen.Churning,
			FreeFiles: sign.FreeFiles, Files: sign.Files, Traffic: sign.Traffic, Stored: sign.Stored, Disk: diskTimes(sign.Disk),
			Damaged: sign.Damage.Found, Unmended: sign.Damage.Unmended, Search: (*cluster.Search)(sign.Damage.Search),
			Format: sign.Format, Converting: sign.Converting, Converted: sign.Converted,
			Rebuild: cluster.Rebuild(sign.Rebuild), Links: sign.Links,
			Crowded: len(sign.Crowded), Slow: seen.Slow, Forgetful: seen.Forgetful, Unreachable: seen.Unreachable,
			Latency: seen.Latency, UsualLatency: seen.UsualLatency, ReadLatency: seen.ReadLatency, Hung: seen.Hung, Behind: seen.Behind,
			Corrupt: corrupt, Unlocated: unlocated, ResyncDelay: seen.ResyncDelay, ResyncIn: seen.ResyncIn,
			JournalDevice: sign.JournalDevice, Gaps: sign.Gaps, Unscrubbed: len(sign.Unscrubbed),
			Differences:    differencesOf(seen.Session),
			ForgetfulDrive: sign.ForgetfulDrive, ForgetfulJournal: sign.ForgetfulJournal, MissingFile: sign.MissingFile,
		}
	}
	addLosses(presences, f)
	if fork := f.Fork(); fork != nil {
		for id, p := range presences {
			p.Resumed, p.Returned = slices.Contains(fork.Resumed, id), slices.Contains(fork.Returned, id)
			presences[id] = p
		}
	}
	for _, v := range f.Vetoes(now) {
		primary := f.Copysets()[v.Copyset].Primary
		p := presences[primary]
		p.Vetoes = append(p.Vetoes, cluster.Veto{Copyset: v.Copyset, Rule: v.Rule})
		presences[primary] = p
	}
	return presences
}

// differencesOf returns the differences between replicas that a chunkserver reports.
func differencesOf(s *fleet.Session) (all []cluster.Difference) {
	for _, d := range s.Sign.Differences {
		all = append(all, cluster.Difference{Copyset: d.Copyset, Chunks: d.Chunks, More: d.More, Outvoted: d.Outvoted != 0})
	}
	return all
}

// corruptionOf returns the fields Corrupt and Unlocated of a presence.
func corruptionOf(s *fleet.Session) (corrupt []chunk.CopysetID, unlocated bool) {
	report := s.Sign.Unreadable
	if report == nil { // it has sent no heartbeat yet
		return nil, true
	}
	for _, d := range report.Copysets {
		corrupt = append(corrupt, d.Copyset)
	}
	return corrupt, report.Unlocated
}

// addLosses adds the unreadable ranges to the presences of their primaries, and the last copies to those
// of their chunkservers.
func addLosses(presences map[chunk.ChunkserverID]cluster.Presence, f *fleet.Fleet) {
	for _, config := range f.Damaged() {
		p := presences[config.Primary]
		ranges, more := f.Unreadable(config)
		for _, r := range ranges {
			p.Unreadable = append(p.Unreadable, cluster.UnreadableRange{Copyset: r.Copyset, Chunk: r.Layer.Ref, Seq: r.Layer.Seq, Off: r.Off, Len: r.Len, Retained: r.Retained})
		}
		p.MoreUnreadable = p.MoreUnreadable || more
		presences[config.Primary] = p
	}
	for _, last := range f.LastCopies() {
		p := presences[last.Chunkserver]
		p.LastCopies = append(p.LastCopies, cluster.LastCopy{Copyset: last.Copyset, Volumes: last.Volumes, Kept: last.Kept})
		presences[last.Chunkserver] = p
	}
}

// Strangers returns the chunkservers that are denied admission, sorted by address.
func (c *Coordinator) Strangers() ([]cluster.Stranger, error) {
	l, err := c.current()
	if err != nil {
		return nil, err
	}
	l.chunkservers.mu.Lock()
	defer l.chunkservers.mu.Unlock()
	return Strangers(l.chunkservers.fleet, time.Now()), nil
}

// Strangers returns the chunkservers that f denies admission, sorted by address.
func Strangers(f *fleet.Fleet, now time.Time) (strangers []cluster.Stranger) {
	for _, s := range f.Strangers(now) {
		strangers = append(strangers, cluster.Stranger(s))
	}
	return strangers
}

// Gateways returns the gateways seen in this term, by name.
func (c *Coordinator) Gateways() (map[string]cluster.Gateway, error) {
	l, err := c.current()
	if err != nil {
		return nil, err
	}
	return l.gateways.known(), nil
}

func diskTimes(load wire.DiskLoad) cluster.DiskTimes {
	return cluster.DiskTimes{Syncs: load.Rounds, SyncTime: load.Busy, Syncing: load.Pending, Reads: load.QuietReads, ReadTime: load.QuietBusy}
}
