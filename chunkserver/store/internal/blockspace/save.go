package blockspace

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"math/bits"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A space called NAME has two buckets. Keys are big-endian and values little-endian:
//
//	NAME.counts   u32 region -> see counts.encode; absent if the region never had a reference
//	NAME.summary  u32 region / 256 -> for each region: u64 free slots, u16 holes, u8 flags
//	              "state" -> u64 regions, u64 blocks, u64 references, u32 each pinned slot
const (
	groupRegions = 256
	summaryLen   = 11

	flagDoubtful  = 1
	flagExclusive = 2
)

var keyState = []byte("state")

func key(n int) []byte { return binary.BigEndian.AppendUint32(nil, uint32(n)) }

// Open opens the space whose first file is called name. If create is set, db must not have the
// space yet, and the file is created unless it exists.
func Open(dir vfs.FS, name string, db *kv.DB, create bool, log *slog.Logger) (*Space, error) {
	s := &Space{
		Files: newFiles(dir, name), db: db, log: log,
		countBucket: kv.Bucket(name + ".counts"), summaryBucket: kv.Bucket(name + ".summary"),
		held: make(map[slots.ID]uint64), pinned: make(map[slots.ID]struct{}), doubts: make(map[int]struct{}),
	}
	_, err := s.openFile(0, create)
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w: file %q is missing", chunk.ErrDamaged, name)
	}
	if err == nil && !create {
		err = db.View(s.restore)
	}
	if err == nil {
		err = s.measure()
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// measure marks all free slots within the files as spare, because a crash or another allocator may
// have left data in them.
func (s *Space) measure() error {
	end, err := s.end()
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.extend(int(end / regionSlots))
	for n := range s.regions {
		r, within := &s.regions[n], all
		if first := uint64(n) * regionSlots; end < first+regionSlots {
			within = 1<<(max(end, first)-first) - 1
		}
		r.spare = within
		s.truncated = s.truncated || !r.doubtful && ^r.free&^within != 0
	}
	s.lowSpare, s.untrimmed = 0, true
	return nil
}

func (s *Space) restore(tx *bbolt.Tx) error {
	le := binary.LittleEndian
	state := s.summaryBucket.Get(tx, keyState)
	if state == nil {
		s.summaryBucket.Abort(keyState)
	}
	s.saved, s.totals = int(le.Uint64(state)), totals{int64(le.Uint64(state[8:])), int64(le.Uint64(state[16:]))}
	s.extend(s.saved - 1)
	for first := 0; first < s.saved; first += groupRegions {
		group := s.summaryBucket.Get(tx, key(first/groupRegions))
		for n := first; n < min(first+groupRegions, s.saved); n++ {
			if len(group) < summaryLen {
				s.summaryBucket.Abort(key(first / groupRegions))
			}
			r := &s.regions[n]
			r.summary = summary{le.Uint64(group), le.Uint16(group[8:]), group[10]&flagDoubtful != 0, group[10]&flagExclusive != 0}
			group = group[summaryLen:]
			s.setUnfilled(r, r.holes)
		}
	}
	for b := state[24:]; len(b) > 0; b = b[4:] {
		s.pin(slots.ID(le.Uint32(b)))
	}
	return nil
}

// pin keeps all blocks of a slot from being allocated. mu must be held.
func (s *Space) pin(slot slots.ID) {
	n, bit := regionOf(slot)
	s.extend(n)
	s.pinned[slot] = struct{}{}
	s.regions[n].busy |= bit
}

// load returns the counts of region n, which has the given summary.
func (s *Space) load(tx *bbolt.Tx, n int, saved summary) *counts {
	if value := s.countBucket.Get(tx, key(n)); value != nil {
		return decodeCounts(value)
	}
	if saved.free != all && !saved.doubtful {
		s.countBucket.Abort(key(n))
	}
	return new(counts)
}

// An Update changes the reference counts in a checkpoint. Only one may be in progress.
type Update struct {
	Changes *Changes
	// Pinned lists the slots of journal entries that may be sent again.
	Pinned map[slots.ID]struct{}
	// Sparse marks the slots that gain references as possibly punched.
	Sparse bool
	// Sharing is set by Save if the count of a shared block changes.
	Sharing bool

	regions map[int]updated
	saved   int
	totals  totals
}

type updated struct {
	summary
	holes []extent
}

// Save writes u to the database. If the transaction fails, Save may be called again.
func (s *Space) Save(tx *bbolt.Tx, u *Update) error {
	added, removed := u.Changes.added, u.Changes.removed
	bySlot := func(a, b extent) int { return cmp.Compare(a.slot, b.slot) }
	slices.SortFunc(added, bySlot)
	slices.SortFunc(removed, bySlot)
	s.mu.Lock()
	u.regions, u.totals = make(map[int]updated), s.totals
	for slot := range u.Pinned {
		s.pin(slot)
	}
	s.mu.Unlock()
	for len(added)+len(removed) > 0 {
		n := min(firstRegion(added), firstRegion(removed))
		var plus, minus []extent
		plus, added = cutRegion(added, n)
		minus, removed = cutRegion(removed, n)
		if err := s.saveRegion(tx, u, n, plus, minus); err != nil {
			return err
		}
	}
	return s.saveSummaries(tx, u)
}

func firstRegion(list []extent) int {
	if len(list) == 0 {
		return int(Limit / chunk.PartBlocks / regionSlots)
	}
	return int(list[0].slot / regionSlots)
}

// cutRegion splits off the leading extents that are in region n.
func cutRegion(list []extent, n int) (in, rest []extent) {
	i := 0
	for i < len(list) && firstRegion(list[i:]) == n {
		i++
	}
	return list[:i], list[i:]
}

func (s *Space) saveRegion(tx *bbolt.Tx, u *Update, n int, added, removed []extent) error {
	s.mu.Lock()
	s.extend(n)
	for _, e := range removed {
		s.hold(e.slot, e.blocks) // other transactions may see this one before it is durable
	}
	old := s.regions[n].summary
	s.mu.Unlock()
	c := s.load(tx, n, old)
	_, before := c.summarize()
	for _, e := range added {
		u.Sharing = u.Sharing || c.used(int(e.slot%regionSlots))&e.blocks != 0
		c.add(int(e.slot%regionSlots), e.blocks)
		if u.Sparse {
			c.sparse |= 1 << (e.slot % regionSlots)
		}
	}
	for _, e := range removed {
		if !c.remove(int(e.slot%regionSlots), e.blocks) {
			s.Doubt(First(e.slot), fmt.Errorf("slot %d lost a reference that was not counted", e.slot))
		}
		u.Sharing = u.Sharing || c.used(int(e.slot%regionSlots))&e.blocks != 0
	}
	for i := range regionSlots {
		if used := c.used(i); used == 0 || used == all {
			c.sparse &^= 1 << i
		}
	}
	now := updated{holes: c.allHoles(n)}
	var after totals
	now.summary, after = c.summarize()
	u.regions[n] = now
	u.totals.blocks += after.blocks - before.blocks
	u.totals.references += after.references - before.references
	return s.countBucket.Put(tx, key(n), c.encode())
}

func (s *Space) saveSummaries(tx *bbolt.Tx, u *Update) error {
	le := binary.LittleEndian
	groups := make(map[int][]byte)
	s.mu.Lock()
	u.saved = len(s.regions)
	for n := range u.regions {
		groups[n/groupRegions] = nil
	}
	for n := range s.doubts {
		groups[n/groupRegions] = nil
	}
	for n := s.saved; n < u.saved; n++ {
		groups[n/groupRegions] = nil
	}
	for g := range groups {
		b := make([]byte, 0, groupRegions*summaryLen+4)
		for n := g * groupRegions; n < min((g+1)*groupRegions, u.saved); n++ {
			sum, flags := s.regions[n].summary, byte(0)
			if now, changed := u.regions[n]; sum.doubtful {
				flags = flagDoubtful
			} else if changed {
				sum = now.summary
			}
			if sum.exclusive {
				flags = flagExclusive
			}
			b = append(le.AppendUint16(le.AppendUint64(b, sum.free), sum.holes), flags)
		}
		groups[g] = b
	}
	s.mu.Unlock()
	for g, b := range groups {
		if err := s.summaryBucket.Put(tx, key(g), b); err != nil {
			return err
		}
	}
	state := le.AppendUint64(nil, uint64(u.saved))
	state = le.AppendUint64(le.AppendUint64(state, uint64(u.totals.blocks)), uint64(u.totals.references))
	for _, slot := range slices.Sorted(maps.Keys(u.Pinned)) {
		state = le.AppendUint32(state, uint32(slot))
	}
	return s.summaryBucket.Put(tx, keyState, state)
}

// Saved makes the blocks that u freed available. u must be durable, and no lookup may return their
// addresses any more.
func (s *Space) Saved(u *Update) {
	s.epoch.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.saved, s.totals, s.fillable = u.saved, u.totals, nil
	if s.marking != nil {
		s.marking.addAll(u.Changes.added)
	}
	for n, now := range u.regions {
		if r := &s.regions[n]; !r.doubtful {
			r.summary, r.punched = now.summary, false
		}
	}
	for _, list := range [][]extent{u.Changes.added, u.Changes.removed} {
		for _, e := range list {
			s.unhold(e.slot, e.blocks)
		}
	}
	for slot := range s.pinned {
		if _, still := u.Pinned[slot]; !still {
			delete(s.pinned, slot)
			s.unhold(slot, 0)
			r := &s.regions[slot/regionSlots]
			s.setUnfilled(r, r.holes) // fillHoles may have skipped the slot
		}
	}
	if slot, rest := s.next.Slot(), ^(s.next.bit() - 1); s.next != 0 && s.held[slot] == rest {
		if n, bit := regionOf(slot); s.regions[n].free&bit != 0 { // let Trim punch it
			s.next = 0
			s.unhold(slot, rest)
		}
	}
	for n, now := range u.regions {
		if r := &s.regions[n]; !r.doubtful {
			unfilled := 0
			for _, e := range now.holes {
				unfilled += bits.OnesCount64(e.blocks &^ s.held[e.slot])
			}
			s.setUnfilled(r, uint16(unfilled))
		}
	}
}
