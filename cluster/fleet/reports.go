package fleet

import (
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// minBackoff is how long a chunkserver that lagged waits before its next resync. The wait
	// doubles with each failure, up to maxBackoff, and resets after backoffExpiry without one.
	minBackoff    = 5 * time.Second
	maxBackoff    = 10 * time.Minute
	backoffExpiry = time.Hour

	// plentyBackoff bounds the rest of a backoff for lack of space, once the disk has plenty of space again.
	plentyBackoff = 15 * time.Second
)

// A backoff delays the next resync of a chunkserver that lagged or ran out of space.
type backoff struct {
	length time.Duration
	ends   time.Time
	began  time.Time // the first failure since the backoff was reset
	failed time.Time // the latest failure
}

// lagging returns the backoff after a failure at now.
func (r backoff) lagging(now time.Time) backoff { return r.extend(now, minBackoff) }

// extend returns the backoff after a failure at now, given the length of a first one.
func (r backoff) extend(now time.Time, first time.Duration) backoff {
	r.failed = now
	switch {
	case now.Before(r.ends):
		return r
	case now.Sub(r.ends) >= backoffExpiry:
		r.length, r.began = first, now
	default:
		r.length = min(2*r.length, maxBackoff)
	}
	r.ends = now.Add(r.length)
	return r
}

// endBy returns the backoff with an end no later than deadline. Its length stays, so the next one still grows.
func (r backoff) endBy(deadline time.Time) backoff {
	if r.ends.After(deadline) {
		r.ends = deadline
	}
	return r
}

// slow reports whether the chunkserver has lagged repeatedly.
func (r backoff) slow(now time.Time) bool {
	return r.length > minBackoff && now.Sub(r.ends) < backoffExpiry
}

// trust returns how far a chunkserver with this backoff is trusted to keep up.
func (r backoff) trust(now time.Time) trust {
	switch {
	case now.Before(r.ends) && now.Sub(r.failed) < blockedBackoff:
		return justLagged
	case now.Before(r.ends):
		return inBackoff
	case r.slow(now):
		return laggedOften
	}
	return keepsUp
}

// copyID identifies one replica.
type copyID struct {
	copyset chunk.CopysetID
	id      chunk.ChunkserverID
}

// A refusal has the backoffs of a replica that did not fit on a chunkserver.
type refusal struct {
	backoff            // after it did not fit outside the margin
	outright backoff   // after it did not fit even with the margin
	tooFew   freeBytes // what did not suffice; a field is 0 if that is unknown
}

// freeBytes is the free space of a disk, without its margin and with it.
type freeBytes struct{ ordinary, total uint64 }

func freeBytesOf(sign *wire.Heartbeat) freeBytes {
	return freeBytes{ordinary: sign.Free - min(sign.Free, sign.Margin), total: sign.Free}
}

// refuse records which replicas do not fit on a chunkserver. An immediate retry would only fill the disk
// again, so each gets a backoff that starts once there is space and grows with every recurrence.
func (f *Fleet) refuse(s *Session, before *wire.Heartbeat) {
	sign, id := &s.Sign, s.Chunkserver.ID
	now := f.lastContact[id]
	for _, copyset := range f.lowSpaceCopysets(id, sign) {
		r := f.refusals[copyID{copyset, id}]
		r.backoff = r.renew(now, exceedsOrdinarySpace(before, copyset))
		r.tooFew = freeBytesOf(sign)
		if exceedsDisk(sign, copyset) {
			r.outright = r.outright.renew(now, exceedsDisk(before, copyset))
		} else {
			r.tooFew.total = 0 // the replica may fit with the margin
		}
		f.refusals[copyID{copyset, id}] = r
	}
}

// shortenRefusals shortens the backoffs of the replicas whose chunkservers have plenty of space again.
func (f *Fleet) shortenRefusals(now time.Time) {
	deadline := now.Add(plentyBackoff)
	for c, r := range f.refusals {
		if long := r.ends.After(deadline) || r.outright.ends.After(deadline); long && f.hasPlenty(c, r) {
			r.backoff, r.outright = r.endBy(deadline), r.outright.endBy(deadline)
			f.refusals[c] = r
		}
	}
}

// hasPlenty reports whether a refused replica's chunkserver has so much space that a retry will probably succeed.
func (f *Fleet) hasPlenty(c copyID, r refusal) bool {
	s := f.sessions[c.id]
	if s == nil || spaceOf(&s.Sign) != ample || exceedsOrdinarySpace(&s.Sign, c.copyset) {
		return false
	}
	// A member keeps checking whether its resync fits. Any other disk may be ample and still too small for the replica,
	// so it must have gained much space since the refusal.
	isMember := int(c.copyset) < len(f.copysets) && f.copysets[c.copyset].Member(c.id) != nil
	return isMember || freeBytesOf(&s.Sign).ordinary > r.tooFew.ordinary+(s.Sign.Used+s.Sign.Free)/headroomShare
}

// renew returns the backoff after a failure at now. It does not grow if the last failure has lasted until now.
func (r backoff) renew(now time.Time, lasted bool) backoff {
	if r.length == 0 || !lasted {
		return r.lagging(now)
	}
	r.ends = now.Add(r.length)
	return r
}

// exceedsDisk reports whether a heartbeat says that a replica does not fit, even with the margin.
func exceedsDisk(sign *wire.Heartbeat, copyset chunk.CopysetID) bool {
	return sign.Full || slices.Contains(sign.Crowded, copyset)
}

// exceedsOrdinarySpace reports whether a heartbeat says that a replica does not fit outside the margin.
func exceedsOrdinarySpace(sign *wire.Heartbeat, copyset chunk.CopysetID) bool {
	return spaceOf(sign) >= marginal || exceedsDisk(sign, copyset) || slices.Contains(sign.NeedMargin, copyset)
}

// lowSpaceCopysets returns the copysets for which a chunkserver's heartbeat reports insufficient space: those that it
// lists, and all of its copysets if it is in its margin or full.
func (f *Fleet) lowSpaceCopysets(id chunk.ChunkserverID, sign *wire.Heartbeat) []chunk.CopysetID {
	low := slices.Concat(sign.Crowded, sign.NeedMargin)
	if spaceOf(sign) < marginal {
		return low
	}
	for _, config := range f.copysets {
		if config.Member(id) != nil {
			low = append(low, config.ID)
		}
	}
	return low
}

// refused returns the replicas that must not be placed for lack of space. If a copyset did not fit
// on one chunkserver, non-members with no more free space are excluded too.
func (f *Fleet) refused(now time.Time) (refused map[copyID]bool) {
	f.shortenRefusals(now)
	var wanting map[chunk.CopysetID]freeBytes
	for c, r := range f.refusals {
		switch {
		case now.Before(r.ends), now.Before(r.outright.ends):
			set(&refused, c, true)
			if most := wanting[c.copyset]; r.tooFew != (freeBytes{}) {
				set(&wanting, c.copyset, freeBytes{max(most.ordinary, r.tooFew.ordinary), max(most.total, r.tooFew.total)})
			}
		case now.Sub(r.ends) >= backoffExpiry:
			delete(f.refusals, c) // the backoff has reset
		}
	}
	for copyset, tooFew := range wanting {
		for id, s := range f.sessions {
			free := freeBytesOf(&s.Sign)
			noMore := free.total <= tooFew.total || tooFew.ordinary > 0 && free.ordinary <= tooFew.ordinary
			if noMore && int(copyset) < len(f.copysets) && f.copysets[copyset].Member(id) == nil {
				refused[copyID{copyset, id}] = true
			}
		}
	}
	return refused
}

// refusedOutright returns the replicas that recently did not fit even with the margin.
func (f *Fleet) refusedOutright(now time.Time) (refused map[copyID]bool) {
	for c, r := range f.refusals {
		if now.Before(r.outright.ends) {
			set(&refused, c, true)
		}
	}
	return refused
}

// observe updates the input for decisions, and reports whether it has changed.
func (f *Fleet) observe(now time.Time) (changed bool) {
	o, classes := &f.last, f.classes()
	reports := f.reports(now) // first, because it updates the backoffs
	refused, outright, stalls := f.refused(now), f.refusedOutright(now), f.hung(now, reports)
	changed = !maps.EqualFunc(o.reports, reports, wire.Report.Equal) || !maps.Equal(o.refused, refused) || !maps.Equal(o.refusedOutright, outright) || !maps.Equal(o.hung, stalls)
	o.reports, o.refused, o.refusedOutright, o.hung = reports, refused, outright, stalls
	if !maps.Equal(o.suspects, f.suspects) {
		o.suspects, changed = maps.Clone(f.suspects), true
	}
	if paused := f.paused(now); !maps.Equal(o.paused, paused) {
		o.paused, changed = paused, true
	}
	if laggards := f.laggards(now); !maps.Equal(o.laggards, laggards) {
		o.laggards, changed = laggards, true
	}
	var buffer [8]span
	if spans := f.weigh(buffer[:0], classes); !slices.Equal(o.spans, spans) {
		o.spans, changed = append(o.spans[:0], spans...), true
	}
	for id := range f.addresses {
		seen, d := f.status(now, id), f.space[id]
		c := classes.of(seen.class)
		seen.capacity, seen.withheld = d.capacityIn(c), d.withheld(now, f.sessions[id], c)
		if before, known := o.chunkservers[id]; !known || !before.equal(&seen) {
			o.chunkservers[id], changed = seen, true
		}
	}
	if len(o.chunkservers) > len(f.addresses) {
		maps.DeleteFunc(o.chunkservers, func(id chunk.ChunkserverID, _ serverStatus) bool { return f.chunkservers[id] == nil })
		return true
	}
	return changed
}

// reports collects the primaries' reports, and records lagging chunkservers and suspect replicas.
func (f *Fleet) reports(now time.Time) (reports map[chunk.CopysetID]wire.Report) {
	for id, s := range f.sessions {
		if s.disk.stalled >= stalledAfter && now.Sub(s.lastContact) <= silenceTimeout {
			f.backoffs[id] = f.backoffs[id].lagging(now)
		}
		for _, r := range s.Sign.Reports {
			if int(r.Copyset) >= len(f.copysets) || f.copysets[r.Copyset].Primary != id {
				continue
			}
			set(&reports, r.Copyset, r)
			for _, chunkserver := range r.Suspects {
				if !slices.Contains(r.Corrupt, chunkserver) {
					f.noteSuspect(r, chunkserver)
				}
				c := copyID{r.Copyset, chunkserver}
				f.suspects[c] = max(f.suspects[c], r.Epoch)
			}
			for _, chunkserver := range r.Lagging {
				_, suspected := f.suspects[copyID{r.Copyset, chunkserver}]
				there := f.sessions[chunkserver] != nil && now.Sub(f.lastContact[chunkserver]) <= silenceTimeout && !slices.Contains(s.Sign.Silent, chunkserver)
				there = there && !f.staleLag(r, chunkserver)
				if there && !suspected {
					f.backoffs[chunkserver] = f.backoffs[chunkserver].lagging(now)
				}
			}
		}
	}
	maps.DeleteFunc(f.suspects, func(c copyID, since chunk.Epoch) bool { return renewed(f.copysets[c.copyset], c.id, since) })
	return reports
}

// staleLag reports whether the lag in a report says nothing about a connected member. That is so if the epoch
// has ended, if its configuration names an earlier process of the member, or if a syncing member could not be
// taken out for long. A blocked copyset can repeat such a report forever, so a backoff would prevent the very
// resync that unblocks it.
func (f *Fleet) staleLag(r wire.Report, id chunk.ChunkserverID) bool {
	config := f.copysets[r.Copyset]
	m := config.Member(id)
	restarted := m != nil && m.Incarnation != f.sessions[id].Chunkserver.Incarnation
	lingers := m != nil && m.State == chunk.Syncing && f.last.hung[copyID{config.ID, id}]
	return r.Epoch < config.Epoch || restarted || lingers
}

// renewed reports whether a replica that became suspect in epoch since has been resynced or
// removed.
func renewed(config chunk.Copyset, id chunk.ChunkserverID, since chunk.Epoch) bool {
	m := config.Member(id)
	return m == nil || m.State == chunk.InSync && config.Epoch > since
}
