package fsm

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Chunkserver is the record of a store and of the process that last served it.
type Chunkserver struct {
	ID          chunk.ChunkserverID
	Store       uuid.UUID
	Address     string // address of the data plane
	Incarnation chunk.Incarnation
	Capacity    uint64 // always 0; kept because all versions store it and compare digests

	// Draining is set while the chunkserver's replicas are being moved to others.
	Draining bool `json:",omitempty"`

	// Host and Zone are the chunkserver's failure domains, as set by LocateChunkserver.
	Host string `json:",omitempty"`
	Zone string `json:",omitempty"`

	// Away is the cluster clock time at which the chunkserver went down, or 0 if it is up.
	Away uint64 `json:",omitempty"`

	// Awaited is set if the chunkserver may hold replicas that copysets have been seeking since the
	// last revival. See Revive.
	Awaited bool `json:",omitempty"`
}

func (cs Chunkserver) table() string { return "nodes" }

func (cs Chunkserver) key() []byte { return []byte(number(cs.ID)) }

func (cs Chunkserver) entries() []indexEntry {
	return []indexEntry{{byStore, "", string(cs.Store[:]), string(cs.key())}}
}

// RegisterChunkserver records a chunkserver process. A known store keeps its ID. The command's
// value is the Chunkserver.
type RegisterChunkserver struct {
	Store       uuid.UUID
	Address     string
	Incarnation chunk.Incarnation
	Capacity    uint64
	Copies      bool `json:",omitempty" since:"3"` // the store has replicas, or does not report whether it has
}

// LocateChunkserver sets the host and zone of a chunkserver. Both are empty if the chunkserver does
// not report them.
type LocateChunkserver struct {
	Chunkserver chunk.ChunkserverID `json:"Node"`
	Host        string
	Zone        string
}

// DrainChunkserver starts or stops moving a chunkserver's replicas to others.
type DrainChunkserver struct {
	Chunkserver chunk.ChunkserverID `json:"Node"`
	Draining    bool
}

// RemoveChunkserver removes a chunkserver that is not a member of any copyset. Its ID is never
// reused, even for the same store. A chunkserver that is awaited after a revival may hold the
// newest replicas, so removing it requires Lost. ID 0 with Lost gives up on all awaited
// chunkservers that the state does not know.
type RemoveChunkserver struct {
	Chunkserver chunk.ChunkserverID `json:"Node"`
	Lost        bool                `json:",omitempty" since:"3"`
}

// Chunkservers returns all chunkservers, sorted by ID.
func (s *State) Chunkservers() []Chunkserver { return all[Chunkserver](s) }

// Chunkserver returns a chunkserver.
func (s *State) Chunkserver(id chunk.ChunkserverID) (Chunkserver, error) {
	cs, ok := load[Chunkserver](s, Chunkserver{ID: id}.key())
	if !ok {
		return cs, refuse(NotExist, "chunkserver %d does not exist", id)
	}
	return cs, nil
}

func (c RegisterChunkserver) apply(s *State) (any, error) {
	if err := checkUUID(c.Store); err != nil {
		return nil, err
	}
	if c.Address == "" {
		return nil, refuse(InvalidArgument, "chunkserver %s has no address", c.Store)
	}
	cs := Chunkserver{Store: c.Store, Address: c.Address, Incarnation: c.Incarnation, Capacity: c.Capacity}
	if key := s.find(byStore, "", string(c.Store[:])); key != nil {
		cs.ID = chunk.ChunkserverID(fromNumber(key))
		before, _ := s.Chunkserver(cs.ID)
		cs.Draining, cs.Awaited, cs.Host, cs.Zone = before.Draining, before.Awaited, before.Host, before.Zone
	} else {
		cs.ID = chunk.ChunkserverID(s.next(counterChunkserver))
	}
	if seeking, _ := s.Seeking(DefaultPool); c.Copies && len(seeking) > 0 {
		cs.Awaited = true
	}
	put(s, cs)
	return cs, nil
}

func (c LocateChunkserver) apply(s *State) (any, error) {
	if err := cmp.Or(checkGiven(c.Host, checkName), checkGiven(c.Zone, checkName)); err != nil {
		return nil, err
	}
	cs, err := s.Chunkserver(c.Chunkserver)
	if err != nil {
		return nil, err
	}
	cs.Host, cs.Zone = c.Host, c.Zone
	put(s, cs)
	return nil, nil
}

func (c DrainChunkserver) apply(s *State) (any, error) {
	cs, err := s.Chunkserver(c.Chunkserver)
	if err != nil {
		return nil, err
	}
	cs.Draining = c.Draining
	put(s, cs)
	return nil, nil
}

func (c RemoveChunkserver) apply(s *State) (any, error) {
	if c.Chunkserver != 0 && uint64(c.Chunkserver) <= s.last(counterChunkserver) && s.bucket(Chunkserver{}.table()).Get(Chunkserver{ID: c.Chunkserver}.key()) == nil {
		return nil, nil // already removed
	}
	seeking, awaited := s.Seeking(DefaultPool)
	if c.Chunkserver == 0 && c.Lost && len(seeking) > 0 && s.Format() >= 5 {
		known := 0
		for _, cs := range s.Chunkservers() {
			if cs.Awaited {
				known++
			}
		}
		for _, p := range all[pool](s) {
			p.Awaited, p.Lost = max(1, min(awaited, known)), true
			put(s, p)
		}
		return nil, nil
	}
	cs, err := s.Chunkserver(c.Chunkserver)
	if err != nil {
		return nil, err
	}
	held := 0
	for _, set := range all[copyset](s) {
		if set.Member(c.Chunkserver) != nil {
			held++
		}
	}
	if held > 0 {
		return nil, refuse(BadStatus, "chunkserver %d is a member of %d copysets", c.Chunkserver, held)
	}
	if cs.Awaited && len(seeking) > 0 && !c.Lost {
		return nil, refuse(BadStatus, "chunkserver %d may have the newest replicas of copysets %s, which are waiting for it: start it, or remove it as lost", c.Chunkserver, Ranges(seeking))
	}
	remove(s, cs)
	for _, p := range all[pool](s) {
		if p.Awaited > 1 && (cs.Awaited || s.Format() < 3) {
			p.Awaited--
			put(s, p)
		}
	}
	return nil, nil
}

// Ranges formats sorted copyset IDs as ranges, as in "0-3, 7".
func Ranges(copysets []chunk.CopysetID) string {
	var text strings.Builder
	for i := 0; i < len(copysets); {
		first := copysets[i]
		for i++; i < len(copysets) && copysets[i] == copysets[i-1]+1; i++ {
		}
		if text.Len() > 0 {
			text.WriteString(", ")
		}
		fmt.Fprint(&text, first)
		if last := copysets[i-1]; last != first {
			fmt.Fprint(&text, "-", last)
		}
	}
	return text.String()
}
