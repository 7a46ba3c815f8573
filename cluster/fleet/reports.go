package fleet

import (
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// leastRest is how long a chunkserver that could not keep up is left alone before it
	// is brought up to date again. Each time that it fails anew that takes twice as long,
	// up to mostRest, unless it has kept up for as long as calm.
	leastRest = 5 * time.Second
	mostRest  = 10 * time.Minute
	calm      = time.Hour
)

// A rest is how long a chunkserver that could not keep up, or had no room, is left alone.
type rest struct {
	length time.Duration
	ends   time.Time
}

// lagging returns the rest of a chunkserver that can't keep up now.
func (r rest) lagging(now time.Time) rest {
	switch {
	case now.Before(r.ends):
		return r
	case now.Sub(r.ends) >= calm:
		r.length = leastRest
	default:
		r.length = min(2*r.length, mostRest)
	}
	r.ends = now.Add(r.length)
	return r
}

// slow reports whether a chunkserver has failed to keep up again and again.
func (r rest) slow(now time.Time) bool { return r.length > leastRest && now.Sub(r.ends) < calm }

// copyID names the copy of a copyset that a chunkserver has.
type copyID struct {
	copyset chunk.CopysetID
	id      chunk.ChunkserverID
}

// refuse notes for which copies a chunkserver has no room: those that it names, and if its disk is
// full all. One that gets another try all the same only fills the disk again. So that comes after a
// rest from when there is room, which gets longer each time that it has run out.
func (f *Fleet) refuse(s *Session, before wire.Heartbeat) {
	now, earlier := f.heard[s.Chunkserver.ID], f.cramps(s, before)
	for _, id := range f.cramps(s, s.Sign) {
		c := copyID{id, s.Chunkserver.ID}
		r := f.refusals[c]
		if r.length > 0 && slices.Contains(earlier, id) {
			r.ends = now.Add(r.length)
		} else {
			r.rest = r.lagging(now)
		}
		r.free = s.Sign.Free
		f.refusals[c] = r
	}
}

// A refusal is how long a chunkserver that had no room for a copy is not to get it, and how much
// was free there.
type refusal struct {
	rest
	free uint64
}

// cramps returns the copysets for whose copies a chunkserver has said that it has no room.
func (f *Fleet) cramps(s *Session, sign wire.Heartbeat) []chunk.CopysetID {
	cramps := sign.Crowded
	if sign.Full {
		for _, config := range f.copysets {
			if config.Member(s.Chunkserver.ID) != nil {
				cramps = append(slices.Clip(cramps), config.ID)
			}
		}
	}
	return cramps
}

// refused returns the copies that chunkservers are not to get for want of room. If one has refused a
// copyset, others with no more room are not asked for a whole copy of it.
func (f *Fleet) refused(now time.Time) map[copyID]bool {
	refused, wanting := make(map[copyID]bool), make(map[chunk.CopysetID]uint64)
	for c, r := range f.refusals {
		switch {
		case now.Before(r.ends):
			refused[c], wanting[c.copyset] = true, max(wanting[c.copyset], r.free)
		case now.Sub(r.ends) >= calm:
			delete(f.refusals, c) // the next rest would be as short as the first
		}
	}
	for copyset, free := range wanting {
		for id, s := range f.sessions {
			if s.Sign.Free <= free && int(copyset) < len(f.copysets) && f.copysets[copyset].Member(id) == nil {
				refused[copyID{copyset, id}] = true
			}
		}
	}
	return refused
}

// outlook is what is known now.
func (f *Fleet) outlook(now time.Time) outlook {
	reports := f.reports(now) // who lags now rests
	return outlook{copies: f.cfg.Copies, chunkservers: f.look(now), reports: reports, suspects: maps.Clone(f.suspects), refused: f.refused(now)}
}

// reports collects what primaries have told about the members of their copysets,
// and notes who can't keep up, and whose copies are suspect.
func (f *Fleet) reports(now time.Time) map[chunk.CopysetID]wire.Report {
	reports := make(map[chunk.CopysetID]wire.Report)
	for id, s := range f.sessions {
		for _, r := range s.Sign.Reports {
			if int(r.Copyset) >= len(f.copysets) || f.copysets[r.Copyset].Primary != id {
				continue
			}
			reports[r.Copyset] = r
			for _, chunkserver := range r.Suspects {
				f.forgetful[chunkserver] = true
				f.suspects[copyID{r.Copyset, chunkserver}] = r.Epoch
			}
			for _, chunkserver := range r.Lagging {
				_, suspected := f.suspects[copyID{r.Copyset, chunkserver}]
				there := f.sessions[chunkserver] != nil && now.Sub(f.heard[chunkserver]) <= silence && !slices.Contains(s.Sign.Silent, chunkserver)
				if there && !suspected {
					f.rests[chunkserver] = f.rests[chunkserver].lagging(now)
				}
			}
		}
	}
	maps.DeleteFunc(f.suspects, func(c copyID, since chunk.Epoch) bool { return renewed(f.copysets[c.copyset], c.id, since) })
	return reports
}

// renewed reports whether a copy that was suspected in an epoch is another one by now,
// or none.
func renewed(config chunk.Copyset, id chunk.ChunkserverID, since chunk.Epoch) bool {
	m := config.Member(id)
	return m == nil || m.State == chunk.InSync && config.Epoch > since
}
