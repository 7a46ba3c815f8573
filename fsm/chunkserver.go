package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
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

	// Removal is set, with Draining, if the chunkserver is unregistered once it is empty.
	Removal Removal `json:",omitempty"`

	// Maintenance is the cluster clock time at which the maintenance of its node ends.
	Maintenance uint64 `json:",omitempty"`

	// Host and Zone are the chunkserver's failure domains, as set by LocateChunkserver.
	Host string `json:",omitempty"`
	Zone string `json:",omitempty"`

	// Away is the cluster clock time at which the chunkserver went down, or 0 if it is up.
	Away uint64 `json:",omitempty"`

	// Awaited is set if the chunkserver may hold replicas that copysets have been seeking since the
	// last revival. See Revive.
	Awaited bool `json:",omitempty"`

	// Unreported is set from a revival until the chunkserver has registered, and so has reported
	// the IDs of its copysets.
	Unreported bool `json:",omitempty"`

	Class string `json:",omitempty"` // empty for the default class
	Pools bool   `json:",omitempty"` // its version supports pools and ranges
	Moves bool   `json:",omitempty"` // its version supports tombstones

	RangeFences bool `json:",omitempty"` // its version enforces range fences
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
	Copies      bool `json:",omitempty" since:"3,drop"` // the store has replicas, or does not report whether it has

	Class string          `json:",omitempty" since:"6,drop"`
	Pools bool            `json:",omitempty" since:"6,drop"` // see Chunkserver
	End   chunk.CopysetID `json:",omitempty" since:"6,drop"` // exceeds the ID of every copyset in the store
	Moves bool            `json:",omitempty" since:"8,drop"` // see Chunkserver

	RangeFences bool `json:",omitempty" since:"11,drop"` // see Chunkserver
}

// LocateChunkserver sets the host and zone of a chunkserver. Both are empty if the chunkserver does
// not report them.
type LocateChunkserver struct {
	Chunkserver chunk.ChunkserverID `json:"Node"`
	Host        string
	Zone        string
}

// DrainChunkserver starts or stops moving a chunkserver's replicas to others. Stopping also cancels
// the removal of its drive.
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
	Lost        bool                `json:",omitempty" since:"3,drop"`
	Pool        string              `json:",omitempty" since:"6,drop"` // with ID 0, the only pool that gives up; empty for all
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
	if err := checkGiven(c.Class, CheckPoolName); err != nil {
		return nil, err
	}
	if c.End > maxCopysets {
		return nil, refuse(InvalidArgument, "chunkserver %s reports copyset %d, which no cluster can have", c.Store, c.End-1)
	}
	if s.UsesPools() && !c.Pools {
		return nil, refuse(Unsupported, "the cluster uses pools, which the version of the chunkserver at %s does not support: upgrade it", c.Address)
	}
	cs := Chunkserver{Store: c.Store, Address: c.Address, Incarnation: c.Incarnation, Capacity: c.Capacity, Class: storedClass(c.Class), Pools: c.Pools, Moves: c.Moves, RangeFences: c.RangeFences}
	if key := s.find(byStore, "", string(c.Store[:])); key != nil {
		cs.ID = chunk.ChunkserverID(fromNumber(key))
		before := indexed[Chunkserver](s, cs.key())
		cs.Draining, cs.Awaited, cs.Host, cs.Zone = before.Draining, before.Awaited, before.Host, before.Zone
		cs.Removal, cs.Maintenance = before.Removal, before.Maintenance
	} else {
		cs.ID = chunk.ChunkserverID(s.next(counterChunkserver))
	}
	if c.Copies && len(s.AllSeeking()) > 0 {
		cs.Awaited = true
		s.awaitAgain(cs.Store)
	}
	s.reserveUnknown(c.End)
	put(s, cs)
	return cs, nil
}

// awaitAgain adds a chunkserver that was removed as lost to the number that pools wait for.
func (s *State) awaitAgain(store uuid.UUID) {
	for _, p := range all[pool](s) {
		if i := slices.Index(p.Removed, store); i >= 0 {
			p.Awaited, p.Removed = p.Awaited+1, slices.Delete(slices.Clone(p.Removed), i, i+1)
			put(s, p)
		}
	}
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
	if !c.Draining && cs.Removal != NoRemoval {
		s.cancelRemoval(&cs)
	}
	cs.Draining = c.Draining
	put(s, cs)
	return nil, nil
}

func (c RemoveChunkserver) apply(s *State) (any, error) {
	if c.Chunkserver != 0 && uint64(c.Chunkserver) <= s.last(counterChunkserver) && s.bucket(Chunkserver{}.table()).Get(Chunkserver{ID: c.Chunkserver}.key()) == nil {
		return nil, nil // already removed
	}
	seeking := s.AllSeeking()
	if c.Chunkserver == 0 && c.Lost && len(seeking) > 0 && s.Format() >= 5 {
		return nil, s.stopAwaiting(c.Pool)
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
		return nil, refuse(BadStatus, "chunkserver %d is a member of %s", c.Chunkserver, english.Plural(held, "copyset", ""))
	}
	if cs.Awaited && len(seeking) > 0 && !c.Lost {
		return nil, refuse(BadStatus, "chunkserver %d may have the newest replicas of copysets %s, which are waiting for it: start it, or remove it as lost", c.Chunkserver, Ranges(seeking))
	}
	remove(s, cs)
	for _, p := range all[pool](s) {
		if p.Awaited > 1 && (cs.Awaited || s.Format() < 3) {
			p.Awaited--
			if p.Restored {
				p.Removed = append(slices.Clip(p.Removed), cs.Store)
			}
			put(s, p)
		}
	}
	return nil, nil
}

// stopAwaiting stops a pool, or all pools if name is empty, from waiting for unknown chunkservers.
func (s *State) stopAwaiting(name string) error {
	if err := checkGiven(name, s.checkPool); err != nil {
		return err
	}
	known := 0
	for _, cs := range s.Chunkservers() {
		if cs.Awaited {
			known++
		}
	}
	for _, p := range all[pool](s) {
		if name == "" || name == p.Name {
			p.Awaited, p.Lost = max(1, min(p.Awaited, known)), true
			put(s, p)
		}
	}
	return nil
}

// Ranges formats sorted copyset IDs as ranges, as in "0-3, 7".
func Ranges(copysets []chunk.CopysetID) string {
	var text strings.Builder
	for i := 0; i < len(copysets); {
		first := copysets[i]
		i++
		for i < len(copysets) && copysets[i] == copysets[i-1]+1 {
			i++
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
