package fleet

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// Admit decides on a chunkserver that wants to be taken in: it returns what makes it known, or the
// stranger that it remains. cluster is what its store is of; empty if of none yet.
//
// Nobody is taken in whose store is of another cluster, whatever it has in common with one of this:
// nothing of it may be counted, or dropped. Nor is one that is not known, and has copies from before
// the last revival: it would have to drop them when copysets have gone on from others, though they
// may reach further.
//
// While copysets look for their copies, all that may have some are awaited: one that has any, or
// has been of the cluster before and is not known any more. Whoever counted the chunkservers has
// counted it. One of an older version, which says neither, does not count: it may be an empty
// newcomer, and copysets would go on without the one that was meant.
func Admit(state *fsm.State, cluster string, store uuid.UUID, said wire.Register) (fsm.RegisterChunkserver, *Stranger) {
	known := slices.ContainsFunc(state.Chunkservers(), func(cs fsm.Chunkserver) bool { return cs.Store == store })
	var past wire.Past
	if said.Past != nil {
		past = *said.Past
	}
	switch {
	case cluster != "" && cluster != state.Settings().Cluster.String():
		return fsm.RegisterChunkserver{}, &Stranger{Address: said.Address, Copies: past.Copies, Cluster: cluster}
	case !known && past.Copies > 0 && state.Revived() > 0 && state.Settled() && !state.Recent(past.Promised):
		return fsm.RegisterChunkserver{}, &Stranger{Address: said.Address, Copies: past.Copies}
	}
	return fsm.RegisterChunkserver{
		Store: store, Address: said.Address, Incarnation: said.Incarnation, Copies: past.Copies > 0 || cluster != "" && !known,
	}, nil
}

// Stranger is a chunkserver that is not taken in.
type Stranger struct {
	Address string
	Copies  int    // of copysets
	Cluster string // that its directory is of; empty if of this one
}

// Refusal is what it is told.
func (s *Stranger) Refusal() error {
	if s.Cluster != "" {
		return fmt.Errorf("%w: its directory is of cluster %s. Nothing in it is touched", wire.ErrForeign, s.Cluster)
	}
	return fmt.Errorf("%w: that was restored and has gone on without this chunkserver, whose copies may have writes that are lost elsewhere. "+
		"Nothing in its directory is touched: docs/disaster-recovery.md says how to decide what becomes of it", wire.ErrForeign)
}

// A call is when a stranger wanted to be taken in last.
type call struct {
	Stranger
	at time.Time
}

// callAgain is more than a stranger takes to try again.
const callAgain = 10 * time.Second

// Refuse remembers a stranger for those who have to decide what becomes of it, and reports whether
// that is news.
func (f *Fleet) Refuse(now time.Time, s Stranger) (news bool) {
	news = f.strangers[s.Address].Stranger != s
	f.strangers[s.Address] = call{s, now}
	return news
}

// Strangers returns those that still want to be taken in, in the order of their addresses.
func (f *Fleet) Strangers(now time.Time) (strangers []Stranger) {
	for address, last := range f.strangers {
		if now.Sub(last.at) > callAgain {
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
// A chunkserver that has moved is admitted once its old session has ended or fallen silent.
func (f *Fleet) Duplicate(now time.Time, said wire.Register) (news bool, err error) {
	for id, s := range f.sessions {
		if s.Said.Store != said.Store || s.Said.Address == said.Address || f.Silent(now, s.heard) > silence {
			continue
		}
		news, s.rival = s.rival != said.Incarnation, said.Incarnation
		return news, fmt.Errorf("%w: chunkserver %d is running at %s with a copy of this data directory: "+
			"stop one of the two, or use an empty directory to add a chunkserver", wire.ErrDuplicate, id, s.Said.Address)
	}
	return false, nil
}

// Reregister returns the registrations that must be applied again because the metadata names
// another process than the one that is connected. The metadata keeps the registration that was
// committed last, which may be that of a process that has since exited.
func (f *Fleet) Reregister() (again []fsm.RegisterChunkserver) {
	for _, known := range f.known {
		s := f.sessions[known.ID]
		if s != nil && s.Chunkserver.Incarnation != known.Incarnation {
			again = append(again, fsm.RegisterChunkserver{Store: s.Chunkserver.Store, Address: s.Said.Address, Incarnation: s.Said.Incarnation})
		}
	}
	return again
}
