package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

const (
	maxCopysets = 1 << 16 // IDs in a cluster
	maxMembers  = 16      // per copyset
)

// MinInSync is the write minimum of a copyset with three replicas. See [chunk.Copyset.WriteMinimum].
const MinInSync = 2

// CreatePool gives the default pool its first range. The number of copysets must be a power of two,
// their IDs must count up from 0, and their epochs must be 1. A pool that has copysets is left
// unchanged. The command's value is the pool's []chunk.Copyset.
//
// Formats before 6 accept other names too, but no release has used them. See [AddPool].
type CreatePool struct {
	Name     string
	Copysets []chunk.Copyset
}

// Reconfigure atomically replaces the configurations of some copysets of a pool. Each must be a
// valid successor of the current one. The command is Stale if an epoch is not the next.
//
// In-sync members hold every acknowledged operation. To preserve that, a member can become in sync
// only from Syncing, within the same process; a member that is out or new cannot do so in one step.
// At least one member is always in sync, and their number drops below the write minimum only in a
// step in which another member is syncing. The replica count, and with it the write minimum, rises
// only when that many members are in sync.
//
// Since format 8, a member that leaves the in-sync set may be marked as current, for as long as the
// copyset accepts no writes. It may then become the only in-sync member in one step (current.go). The
// state sets the Fences of each configuration itself.
//
// A copyset without members, as Revive leaves it, may get any members, and a loss that was
// accepted after the backup. Its volumes are then marked as by [AcceptLoss].
type Reconfigure struct {
	Pool     string // since format 6, empty for copysets of any pools
	Copysets []chunk.Copyset
	Time     uint64 `json:",omitempty" since:"6,drop"` // microseconds since the epoch; see Fallback
}

// copyset is the record of a pool's copyset.
type copyset struct {
	Pool string
	chunk.Copyset
	Fallback *Fallback `json:",omitempty"`
}

func (c copyset) table() string { return "copysets" }

func (c copyset) key() []byte { return []byte(text(c.Pool) + number(c.ID)) }

func (c copyset) entries() []indexEntry {
	if !c.HasCurrent() {
		return nil
	}
	return []indexEntry{{byCurrent, "", number(c.ID), number(c.Epoch)}}
}

// Copysets returns the copysets of a pool, sorted by ID. The result is empty before the pool is
// created.
func (s *State) Copysets(name string) []chunk.Copyset {
	p, _ := s.pool(name)
	return s.copysetsIn(name, p.ranges())
}

// copysetsIn returns the copysets of some ranges of a pool.
func (s *State) copysetsIn(name string, ranges []chunk.CopysetRange) []chunk.Copyset {
	copysets := []chunk.Copyset{}
	for _, r := range ranges {
		copysets = slices.Grow(copysets, r.Count)
		for id := r.First; id < r.End(); id++ {
			c, _ := s.copyset(name, id)
			copysets = append(copysets, c.Copyset)
		}
	}
	return copysets
}

func (s *State) copyset(pool string, id chunk.CopysetID) (copyset, bool) {
	wanted := copyset{Pool: pool, Copyset: chunk.Copyset{ID: id}}
	if s.decoded == nil {
		return load[copyset](s, wanted.key())
	}
	data := s.bucket(wanted.table()).Get(wanted.key())
	if data == nil {
		return copyset{}, false
	}
	return s.decoded.decode(id, data), true
}

func (c CreatePool) apply(s *State) (any, error) {
	if err := checkName(c.Name); err != nil {
		return nil, refuse(InvalidArgument, "poolset %q: %v", c.Name, err)
	}
	if c.Name != DefaultPool && s.Format() >= 6 {
		return nil, refuse(InvalidArgument, "poolset %s cannot have the copysets of the default pool", c.Name)
	}
	n := len(c.Copysets)
	if n == 0 || n > maxCopysets || n&(n-1) != 0 {
		return nil, refuse(InvalidArgument, "poolset %s of %d copysets: must be a power of two up to %d", c.Name, n, maxCopysets)
	}
	for i, set := range c.Copysets {
		if set.ID != chunk.CopysetID(i) || set.Epoch != 1 {
			return nil, refuse(InvalidArgument, "copyset %d with epoch %d cannot be at position %d of a new poolset", set.ID, set.Epoch, i)
		}
		if err := s.checkMembers(set); err != nil {
			return nil, err
		}
	}
	p, _ := load[pool](s, []byte(c.Name))
	if p.Copysets > 0 {
		return s.Copysets(c.Name), nil
	}
	p.Name, p.Copysets = c.Name, n
	put(s, p)
	for _, set := range c.Copysets {
		put(s, copyset{Pool: c.Name, Copyset: set})
	}
	return c.Copysets, nil
}

// checkMembers validates a configuration: the members are distinct chunkservers, at least one is in
// sync, and the primary is in sync.
func (s *State) checkMembers(set chunk.Copyset) error {
	if len(set.Members) == 0 || len(set.Members) > maxMembers {
		return refuse(InvalidArgument, "copyset %d has %d members: must be 1 to %d", set.ID, len(set.Members), maxMembers)
	}
	for i, m := range set.Members {
		if _, err := s.Chunkserver(m.Chunkserver); err != nil {
			return err
		}
		if set.Member(m.Chunkserver) != &set.Members[i] {
			return refuse(InvalidArgument, "copyset %d has chunkserver %d twice", set.ID, m.Chunkserver)
		}
		if m.State < chunk.InSync || m.State > chunk.Out {
			return refuse(InvalidArgument, "copyset %d has a member with the state %v", set.ID, m.State)
		}
	}
	if set.Replicas > 2 {
		return refuse(InvalidArgument, "copyset %d has the invalid replica count code %d", set.ID, set.Replicas)
	}
	if count(set, chunk.InSync) == 0 {
		return refuse(InvalidArgument, "copyset %d has no member in sync", set.ID)
	}
	if p := set.Member(set.Primary); set.Primary != 0 && (p == nil || p.State != chunk.InSync) {
		return refuse(InvalidArgument, "primary %d of copyset %d is not an in-sync member", set.Primary, set.ID)
	}
	return nil
}

// checkFollows returns an error unless next is a valid successor of present.
func checkFollows(present, next chunk.Copyset, format uint64) error {
	if next.Epoch != present.Epoch+1 {
		return refuse(Stale, "copyset %d is in epoch %d: epoch %d does not follow", next.ID, present.Epoch, next.Epoch)
	}
	if next.Primary == 0 {
		return refuse(InvalidArgument, "epoch %d of copyset %d has no primary", next.Epoch, next.ID)
	}
	if len(present.Members) == 0 {
		return nil
	}
	for _, m := range next.Members {
		if before := present.Member(m.Chunkserver); !mayBecome(before, m) {
			return refuse(InvalidArgument, "chunkserver %d cannot become %v in copyset %d: it was %s", m.Chunkserver, m.State, next.ID, describeMember(before))
		}
	}
	n, least := count(next, chunk.InSync), min(next.WriteMinimum(), count(present, chunk.InSync))
	if next.ReplicaCount() > max(present.ReplicaCount(), n) {
		return refuse(InvalidArgument, "the replica count of copyset %d cannot rise to %d while %d members are in sync", next.ID, next.ReplicaCount(), n)
	}
	if next.Loss != present.Loss {
		return refuse(InvalidArgument, "epoch %d of copyset %d changes the accepted loss", next.Epoch, next.ID)
	}
	onlyTwo := format >= 8 && len(present.Members) == 2 // one must go out before it can be resynced
	if n < least && count(next, chunk.Syncing) == 0 && !onlyTwo {
		return refuse(InvalidArgument, "copyset %d would have %d members in sync and none that is being synced: must be %d", next.ID, n, least)
	}
	for _, m := range present.Members {
		if m.State == chunk.InSync && next.Member(m.Chunkserver) == nil && n < least {
			return refuse(InvalidArgument, "chunkserver %d is in sync and cannot leave copyset %d with %d others in sync: must be %d", m.Chunkserver, next.ID, n, least)
		}
	}
	return nil
}

// mayBecome reports whether a member may change from before to m. before is nil for a new member.
func mayBecome(before *chunk.Member, m chunk.Member) bool {
	switch {
	case before == nil:
		return m.State == chunk.Syncing
	case m.State == chunk.InSync && before.Current:
		return true // see checkCurrent
	case m.State == chunk.InSync && before.State == chunk.Syncing:
		return m.Incarnation == before.Incarnation
	case m.State == chunk.InSync:
		return before.State == chunk.InSync
	case m.State == chunk.Out:
		return m.Incarnation == before.Incarnation
	}
	return before.State != chunk.InSync // an in-sync member must first go out, which ends its part in the history
}

func describeMember(m *chunk.Member) string {
	if m == nil {
		return "not a member"
	}
	return fmt.Sprintf("%v in process %x", m.State, m.Incarnation)
}

// count returns the number of members in the given state.
func count(set chunk.Copyset, state chunk.MemberState) (n int) {
	for _, m := range set.Members {
		if m.State == state {
			n++
		}
	}
	return n
}

func (c Reconfigure) apply(s *State) (any, error) {
	seen := make(map[chunk.CopysetID]bool)
	for _, set := range c.Copysets {
		if seen[set.ID] {
			return nil, refuse(InvalidArgument, "copyset %d is named twice", set.ID)
		}
		seen[set.ID] = true
		if err := s.checkMembers(set); err != nil {
			return nil, err
		}
	}
	poolOf := c.poolOf(s)
	for _, set := range c.Copysets {
		present, ok := s.copyset(poolOf(set.ID), set.ID)
		if !ok {
			return nil, refuse(NotExist, "copyset %d of poolset %s does not exist", set.ID, c.Pool)
		}
		if err := cmp.Or(checkFollows(present.Copyset, set, s.Format()), checkCurrent(present.Copyset, set)); err != nil {
			return nil, err
		}
	}
	losses := make(map[chunk.CopysetID]chunk.Loss)
	var continued []chunk.CopysetID
	for _, set := range c.Copysets {
		present, _ := s.copyset(poolOf(set.ID), set.ID)
		if set.Loss != present.Loss {
			losses[set.ID] = set.Loss
		}
		if continues(present.Copyset, set) {
			continued = append(continued, set.ID)
		}
		set.Fences = s.nextFences(present.Copyset, set)
		put(s, present.advance(set, c.Time))
		s.prunePositions(set)
	}
	s.reissuePurges(continued)
	s.dropReissues()
	if len(losses) > 0 && s.Format() >= 6 {
		s.recoverLosses(losses)
	}
	return nil, nil
}

// poolOf returns a function that names the pool in which c looks for a copyset.
func (c Reconfigure) poolOf(s *State) func(chunk.CopysetID) string {
	var pools []Pool
	if c.Pool == "" && s.Format() >= 6 {
		pools = s.AllPools()
	}
	return func(id chunk.CopysetID) string {
		if i := slices.IndexFunc(pools, func(p Pool) bool { return p.Contains(id) }); i >= 0 {
			return pools[i].Name
		}
		return c.Pool
	}
}
