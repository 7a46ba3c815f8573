package fleet

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// Admit returns the command that registers a chunkserver, or a Stranger if it is rejected. cluster
// is the ID recorded in its store, and is empty for a new store.
//
// A store of another cluster is always rejected, even if its IDs match ours: its data must be
// neither counted nor dropped. So is an unknown store with replicas from before the last metadata
// restore. It would have to drop them, although they may hold writes that the others lack. The
// exception is a store that provably has no such writes, and for which other copysets still wait.
//
// A store is also rejected if it has seen epochs or attachments that the metadata does not know,
// because the metadata servers were rolled back. They would assign those numbers again. The caller
// must then apply fsm.RejectChunkserver.
//
// While copysets are locating their replicas, the leader awaits every chunkserver that may have
// some: one that reports replicas, or that belonged to this cluster and is no longer known. The
// operator's count includes both.
func (f *Fleet) Admit(state *fsm.State, cluster string, store uuid.UUID, said wire.Register) (fsm.RegisterChunkserver, *Stranger) {
	known := slices.ContainsFunc(state.Chunkservers(), func(cs fsm.Chunkserver) bool { return cs.Store == store })
	var past wire.Past
	if said.Past != nil {
		past = *said.Past
	}
	predatesRestore := past.Copies > 0 && state.Revived() > 0 && !state.Recent(past.Promised)
	isLate := !known && predatesRestore && state.Settled()

	switch {
	case cluster != "" && cluster != state.Settings().Cluster.String():
		return fsm.RegisterChunkserver{}, &Stranger{Address: said.Address, Copies: past.Copies, Cluster: cluster}
	case isLate && holdsResumed(state, said) && !f.awaitsLate(state, said):
		return fsm.RegisterChunkserver{}, &Stranger{Address: said.Address, Copies: past.Copies}
	case cluster != "" && (state.Rejected(fsm.RejectChunkserver{Store: store, Address: said.Address}) || state.Predates(past.Attachment, epochsSeen(said))):
		return fsm.RegisterChunkserver{}, &Stranger{Address: said.Address, Copies: past.Copies, Newer: true}
	}
	r := registration(store, said)
	r.Copies = past.Copies > 0 || cluster != "" && !known
	return r, nil
}

// epochsSeen returns, for each copyset of a chunkserver, an epoch that the metadata must have reached.
// A seal promises the epoch after the current one.
func epochsSeen(said wire.Register) map[chunk.CopysetID]chunk.Epoch {
	epochs := make(map[chunk.CopysetID]chunk.Epoch)
	for _, c := range said.Recorded() {
		epochs[c.ID] = max(max(c.Promised, 1)-1, c.End.Epoch)
	}
	return epochs
}

// registration returns the command that records what a chunkserver reported about itself.
func registration(store uuid.UUID, said wire.Register) fsm.RegisterChunkserver {
	r := fsm.RegisterChunkserver{Store: store, Address: said.Address, Incarnation: said.Incarnation, Class: said.Class}
	r.Pools, r.Moves, r.RangeFences = true, true, true // fsm requires the first, and each stored record has the others
	for _, c := range said.Recorded() {
		r.End = max(r.End, c.ID+1)
	}
	return r
}

// holdsResumed reports whether a chunkserver may hold a replica of a copyset that has continued
// without it since a restore. Otherwise all its replicas are awaited or unknown, and none is dropped.
func holdsResumed(state *fsm.State, said wire.Register) bool {
	copysets, spans := state.AllCopysets(), spansOf(state.AllPools())
	return slices.ContainsFunc(said.Recorded(), func(c wire.PastCopyset) bool {
		if c.Empty || int(c.ID) >= len(copysets) {
			return false
		}
		if _, inUse := findSpan(spans, c.ID); inUse {
			return !orphaned(copysets[c.ID])
		}
		return copysets[c.ID].Epoch > chunk.Epoch(state.Revived()) // discarded since the restore
	})
}

// Stranger is a chunkserver that was denied admission.
type Stranger struct {
	Address string
	Copies  int    // number of replicas that it holds
	Cluster string // ID of its cluster; empty if it is this one
	Newer   bool   // its directory is newer than the metadata
	CopyOf  uint64 // ID of the chunkserver of whose directory it has an older copy, or 0
}

// Refusal returns the error to send to the chunkserver.
func (s *Stranger) Refusal() error {
	switch {
	case s.Cluster != "":
		return fmt.Errorf("%w: the data directory belongs to cluster %s and is left untouched", wire.ErrForeign, s.Cluster)
	case s.Newer:
		return fmt.Errorf("%w, or to a later state of this one: the data directory is newer than the metadata and is left untouched: run localsnap doctor", wire.ErrForeign)
	case s.CopyOf != 0:
		return fmt.Errorf("%w, or to an earlier state of this one: the data directory is an older copy of that of chunkserver %d and is left untouched: run localsnap doctor", wire.ErrForeign, s.CopyOf)
	}
	return fmt.Errorf("%w: the cluster was restored and resumed without this chunkserver, whose replicas may hold writes that are lost elsewhere. "+
		"Its directory is left untouched: see docs/protect/lost-metadata-servers.md", wire.ErrForeign)
}

// A call is a stranger's latest registration attempt.
type call struct {
	Stranger
	at time.Time
}

// strangerExpiry is longer than a stranger's retry interval.
const strangerExpiry = 10 * time.Second

// Refuse records a stranger for the operator, and reports whether it is new or has changed.
func (f *Fleet) Refuse(now time.Time, s Stranger) (news bool) {
	news = f.strangers[s.Address].Stranger != s
	f.strangers[s.Address] = call{s, now}
	return news
}

// Strangers returns the rejected chunkservers that are still retrying, sorted by address.
func (f *Fleet) Strangers(now time.Time) (strangers []Stranger) {
	for address, last := range f.strangers {
		if now.Sub(last.at) > strangerExpiry {
			delete(f.strangers, address)
			continue
		}
		strangers = append(strangers, last.Stranger)
	}
	slices.SortFunc(strangers, func(a, b Stranger) int { return cmp.Compare(a.Address, b.Address) })
	return strangers
}

// Duplicate returns [wire.ErrDuplicate] if a live process at another address has registered the
// same store, which means that one of the two runs on a copy of the directory. The registered
// process keeps its identity. news is false if the same process was also the last one rejected.
//
// A chunkserver that has moved is admitted once its old session has ended or fallen silent. So is the
// original of a registered process that runs on an older copy, at once.
//
// The error is [wire.ErrRolledBack] if the process itself has reported more than it has now.
func (f *Fleet) Duplicate(now time.Time, said wire.Register) (news bool, err error) {
	ends := endsOf(said)
	for id, s := range f.sessions {
		if s.Said.Store != said.Store || s.Said.Address == said.Address || f.Silent(now, s.lastContact) > silenceTimeout {
			continue
		}
		if f.outdated(id, s.ends, anyMember) && !f.outdated(id, ends, anyMember) {
			continue
		}
		news, s.rival = s.rival != said.Incarnation, said.Incarnation
		return news, fmt.Errorf("%w: chunkserver %d is running at %s with a copy of this data directory", wire.ErrDuplicate, id, s.Said.Address)
	}
	named := func(m chunk.Member) bool { return m.State == chunk.InSync && m.Incarnation == said.Incarnation }
	if f.outdated(f.byStore(said.Store).ID, ends, named) {
		return true, fmt.Errorf("%w: this process has lost writes that it has reported: restart it", wire.ErrRolledBack)
	}
	return false, nil
}

// OlderCopy returns a Stranger if a chunkserver registers at a new address with less than it has
// reported. The original may only be restarting, so the copy waits until that is down for long.
func (f *Fleet) OlderCopy(now time.Time, said wire.Register) *Stranger {
	cs := f.byStore(said.Store)
	if cs.Address == said.Address || f.standing(now, cs.ID) == present || f.standing(now, cs.ID) == away || !f.outdated(cs.ID, endsOf(said), anyMember) {
		return nil
	}
	return &Stranger{Address: said.Address, Copies: said.Past.Copies, CopyOf: uint64(cs.ID)}
}

// byStore returns the record of the chunkserver with a store. Its ID is 0 if there is none.
func (f *Fleet) byStore(store string) *fsm.Chunkserver {
	id, _ := uuid.Parse(store) // no chunkserver has uuid.Nil
	if i := slices.IndexFunc(f.known, func(cs fsm.Chunkserver) bool { return cs.Store == id }); i >= 0 {
		return &f.known[i]
	}
	return &unknownServer
}

// outdated reports whether a directory whose histories have the given ends lacks a position that its
// chunkserver has reported. Only the copysets whose member satisfies which count.
func (f *Fleet) outdated(id chunk.ChunkserverID, ends map[chunk.CopysetID]chunk.Position, which func(chunk.Member) bool) bool {
	return slices.ContainsFunc(f.copysets, func(config chunk.Copyset) bool {
		m := config.Member(id)
		return m != nil && which(*m) && ends[config.ID].Behind(f.positions.of(copyID{config.ID, id}))
	})
}

func anyMember(chunk.Member) bool { return true }

// Reregister returns the registrations that must be applied again because the metadata does not
// describe the process that is connected. The metadata keeps the registration that was committed
// last. That may be from a process that has since exited, from before the metadata could store
// classes, or from before a revival.
func (f *Fleet) Reregister() (again []fsm.RegisterChunkserver) {
	for i := range f.known {
		known := &f.known[i]
		s := f.sessions[known.ID]
		if s == nil {
			continue
		}
		outdated := known.Unreported || known.Class != s.class() || !known.Pools
		if outdated || s.Chunkserver.Incarnation != known.Incarnation {
			again = append(again, registration(s.Chunkserver.Store, s.Said))
		}
	}
	return again
}
