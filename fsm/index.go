package fsm

import (
	"bytes"
	"encoding/binary"
	"iter"
	"math"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// The indexes are derived from the records: each record lists its index entries, and put and remove keep the
// indexes consistent. Every entry belongs to a group. "The volumes in this directory" or "the clones of this
// snapshot" is thus a scan or a count, with no reference count that could drift. All indexes share one tree
// in memory (indextree.go):
//
//	u8 index | group | key -> value
//
// The groups of an index either have equal length or end in a zero byte, which names cannot
// contain, so no group is a prefix of another. Numbers are big-endian, so they sort bytewise.

// indexEntry is a record's entry in an index.
type indexEntry struct {
	index      index
	group, key string
	value      string // identifies the record
}

type index byte

const (
	byName        index = 'n' // directories and volumes; group: path of the directory; key: name; value: a fileRef
	byPossession  index = 'p' // directories and volumes; group: owner, path of the directory; key: name; value: a fileRef
	byParent      index = 'c' // unflattened clones; group: parent snapshot, live or trashed; key: id
	byGuest       index = 'q' // unflattened clones from shares; group: as in byParent, then owner or allUsers; key: id; value: id
	byFlattening  index = 'f' // clones being flattened, unless they are unverified; key: id
	byTrash       index = 'x' // volumes in the recycle bin; key: time, id
	byGrace       index = 'y' // deleted volumes that will linger; key: time of the deletion, id
	byLingering   index = 'L' // lingering volumes; group: owner; key: complement of the size, id
	byDeferred    index = 'X' // volumes whose deletion is deferred; key: id
	byExpiry      index = 'Z' // clones that expire; key: time of the next attempt, id
	byPostponed   index = '4' // clones that expire; group: untried or postponed; key: time of the expiry, id
	byOwnClone    index = '1' // unflattened clones; group: as in byParent, then owner; key: id
	byUnscheduled index = '2' // volumes that still have snapshots of a removed schedule; key: Unscheduled.At, id
	byLabel       index = 'b' // live volumes with a label; group: owner or Root, label; key: path; value: a fileRef
	byGarbage     index = 'g' // volumes with garbage, unless they are unverified; key: id
	byErosion     index = 'e' // volumes that are eroding; key: id
	bySeq         index = 's' // snapshots; group: visible, hidden or system, volume; key: sequence number; value: UUID
	bySnapshot    index = 'm' // visible snapshots; group: volume; key: name; value: UUID
	byOwner       index = 'u' // visible snapshots; group: user; key: volume, sequence number; value: UUID
	byVolume      index = 'v' // visible snapshots; key: volume, sequence number; value: UUID
	byShare       index = 'a' // shared snapshots; group: user, sharedWithAll or allUsers; key: volume, time, sequence number; value: UUID
	byDeletion    index = 'd' // snapshots being deleted; group: volume; key: sequence number; value: UUID
	bySchedule    index = 'k' // volumes with a schedule; group: user, or allUsers; key: path; value: id
	byGroup       index = 'G' // members of groups; group: user, or allUsers; key: owner, name of the group, id; value: id
	byDue         index = 'l' // volumes with a schedule; group: wall clock, cluster clock, or missed; key: due time, id
	byEnd         index = 'E' // snapshots that expire; key: expiry, UUID; value: UUID
	byHold        index = 'H' // held snapshots; key: expiry of the first hold, UUID; value: UUID
	byNumber      index = 't' // tasks; key: number; value: UUID
	byUser        index = 'o' // tasks; group: user; key: number; value: UUID
	byDestination index = 'w' // tasks; group: path; key: number; value: UUID
	byStage       index = 'S' // tasks; group: see taskfilter.go; key: number; value: UUID
	bySourceStage index = '3' // tasks; group: see taskfilter.go; key: number; value: UUID
	byHead        index = 'h' // attachments of heads; group: volume, writer or reader; key: id
	byReader      index = 'r' // attachments of snapshots; group: UUID; key: id
	byReservation index = 'R' // reservations; group: volume, mode; key: snapshot, UUID; value: UUID
	byReserved    index = 'O' // reservations; group: owner of the volume; key: volume, mode, snapshot, UUID; value: UUID
	byDevice      index = 'D' // reservations; group: machine, device; key: volume, snapshot; value: UUID
	byKey         index = 'K' // reservations; group: key; key: UUID; value: UUID
	byPair        index = 'P' // of each pair, the reservation with the smaller UUID; key: volume; value: UUID
	byStore       index = 'N' // chunkservers; key: UUID of the store; value: id
	byBackup      index = 'B' // live volumes; group: with or without a backup; key: due time, id
	byDeleted     index = 'Y' // deletions; group: owner, or allUsers; key: number
	byActor       index = 'A' // events with an actor; group: actor, or allUsers; key: number
	byHash        index = 'T' // tokens; key: hash
	byRevocation  index = 'M' // revoked machines; key: key ID
	byCurrent     index = 'C' // copysets with current members; key: id; value: epoch
	byFence       index = 'F' // reissues with a fence; key: volume
	byMove        index = 'V' // volumes; group: moving or swapped; key: id
	byMover       index = 'W' // volumes whose move has a mover; group: mover; key: id
	byQueue       index = 'Q' // volumes whose move is left to the nodes, and not stopped; key: id
	byImage       index = 'i' // live image volumes; group: all or doubtful, then owner or allUsers; key: path; value: id
	byDraft       index = 'J' // drafts; key: expiry, UUID; value: UUID
	byCondemned   index = 'z' // snapshots with condemned clones; group: volume; key: UUID; value: UUID
	byPool        index = 'j' // volumes outside the default pool; group: pool; key: whether it is being purged, id
	byRestore     index = 'U' // the objects that a restore of the metadata has affected; groups and keys: see mismatch.go
	byFirstID     index = 'I' // volumes that have moved; key: first id; value: id

	byUserDeletion index = '5' // accounts of users that are being deleted; key: time of the next step, user
	byRecurrence   index = '6' // events; key: Event.recurrence, number
	byHolder       index = '7' // tokens; key: user, hash
)

// number encodes n for use in a key.
func number[N ~uint64 | ~uint32](n N) string {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], uint64(n))
	return string(b[:])
}

// fromNumber is the inverse of number.
func fromNumber(key []byte) uint64 {
	if len(key) < 8 {
		panic(damagef("a number has only %d bytes", len(key)))
	}
	return binary.BigEndian.Uint64(key)
}

// text encodes a string that is followed by more of the key.
func text(s string) string { return s + "\x00" }

// fullKey returns the entry's key in the index.
func (e indexEntry) fullKey() []byte { return indexKey(e.index, e.group, e.key) }

func indexKey(i index, group, key string) []byte {
	return appendIndexKey(make([]byte, 0, 1+len(group)+len(key)), i, group, key)
}

func appendIndexKey(b []byte, i index, group, key string) []byte {
	return append(append(append(b, byte(i)), group...), key...)
}

// A keyBuffer keeps the key of a search on the stack, unless that key is long.
type keyBuffer [128]byte

func (b *keyBuffer) of(i index, group, key string) []byte {
	return appendIndexKey(b[:0], i, group, key)
}

// after returns the least key that follows all keys of a group.
func (b *keyBuffer) after(i index, group string) []byte {
	end := b.of(i, group, "")
	for end[len(end)-1] == math.MaxUint8 { // the loop ends at the first byte, because no index has the letter 0xff
		end = end[:len(end)-1]
	}
	end[len(end)-1]++
	return end
}

// hasIndex reports whether the state's format maintains index i.
func (s *State) hasIndex(i index) bool {
	switch i {
	case byPossession:
		return s.Format() >= 3
	case byBackup:
		return s.Format() >= 6
	case byGrace, byLingering, byMover, byQueue:
		return s.Format() >= 10
	case byLabel, byStage:
		return s.Format() >= 11
	case byPool:
		return s.Format() >= 15
	case byPostponed, byOwnClone, bySourceStage:
		return s.Format() >= 16
	case byRecurrence, byHolder:
		return s.Format() >= 17
	}
	return true
}

// buildIndex builds indexes of volumes and directories that a new format adds.
func (s *State) buildIndex(added ...index) {
	index := map[string]indexEntry{}
	collectEntries[Volume](s, index, added...)
	collectEntries[Directory](s, index, added...)
	s.addEntries(index)
}

// buildIndexOf is buildIndex for the records of another type.
func buildIndexOf[R record](s *State, added index) {
	index := map[string]indexEntry{}
	collectEntries[R](s, index, added)
	s.addEntries(index)
}

// collectEntries adds the entries that the records of a type have in some indexes to a map, keyed by fullKey.
func collectEntries[R record](s *State, into map[string]indexEntry, indexes ...index) {
	for r := range recordsFrom[R](s, nil) {
		for _, e := range r.entries() {
			if slices.Contains(indexes, e.index) {
				into[string(e.fullKey())] = e
			}
		}
	}
}

// addEntries adds all entries of a new index, keyed by fullKey.
func (s *State) addEntries(index map[string]indexEntry) {
	if s.storesIndex() {
		s.storeEntries(index)
	}

	for key, e := range index {
		s.indexTree().Put([]byte(key), []byte(e.value))
	}
}

// replaceEntries updates the index for a record that had the entries before.
func (s *State) replaceEntries(before, after []indexEntry) {
	for _, e := range before {
		if !slices.Contains(after, e) && s.hasIndex(e.index) {
			s.removeEntry(e)
		}
	}
	for _, e := range after {
		if !slices.Contains(before, e) && s.hasIndex(e.index) {
			s.addEntry(e)
		}
	}
}

func (s *State) addEntry(e indexEntry) {
	key := e.fullKey()
	must(checkKey(key))
	if s.storesIndex() {
		must(s.bucket(bucketIndex).Put(key, []byte(e.value)))
		s.countIn(e)
	}

	replaced := s.indexTree().Put(key, []byte(e.value))
	s.undoLog().addEntry(key, replaced)

	// A server that derives the index could keep the other record's entry, and would then differ from this one.
	if replaced != nil && !s.storesIndex() {
		must(refuse(BadStatus, "the change would give two records the same entry in index %q, which is a bug in localsnap: report it", rune(e.index)))
	}
}

func (s *State) removeEntry(e indexEntry) {
	key := e.fullKey()
	if s.storesIndex() {
		must(s.bucket(bucketIndex).Delete(key))
		s.countOut(e)
	}

	s.undoLog().addEntry(key, s.indexTree().Delete(key))
}

// find returns the value of an index entry, or nil if there is none.
func (s *State) find(i index, group, key string) []byte {
	return s.indexTree().Get(new(keyBuffer).of(i, group, key))
}

// scan calls fn for each entry of a group in key order, starting at from, until fn returns false.
// group may also be a prefix of several groups; keys then include the rest of the group. fn must
// not modify the state.
func (s *State) scan(i index, group, from string, fn func(key, value []byte) bool) {
	first := new(keyBuffer).of(i, group, from)
	prefix := first[:len(first)-len(from)]
	for key, value := range s.indexTree().From(first) {
		if !bytes.HasPrefix(key, prefix) || !fn(key[len(prefix):], value) {
			return
		}
		s.countAccess()
	}
}

// count returns the number of entries in a group.
func (s *State) count(i index, group string) int {
	return s.indexTree().Count(new(keyBuffer).of(i, group, ""), new(keyBuffer).after(i, group))
}

// rank returns how many entries of a group come before a key.
func (s *State) rank(i index, group, key string) int {
	return s.indexTree().Count(new(keyBuffer).of(i, group, ""), new(keyBuffer).of(i, group, key))
}

// seek returns the key at an offset in a group. The offset must be in range.
func (s *State) seek(i index, group string, offset int) string {
	tree, prefix := s.indexTree(), new(keyBuffer).of(i, group, "")
	return string(tree.KeyAt(tree.Rank(prefix) + offset)[len(prefix):])
}

// groups iterates over the groups that begin with a prefix, and their sizes. The keys in them must be numbers.
func (s *State) groups(i index, prefix string) iter.Seq2[string, int] {
	return func(yield func(string, int) bool) {
		tree := s.indexTree()
		for rank, end := tree.Rank(new(keyBuffer).of(i, prefix, "")), tree.Rank(new(keyBuffer).after(i, prefix)); rank < end; {
			key := tree.KeyAt(rank)
			group := string(key[1 : len(key)-len(number(Format))])
			size := s.count(i, group)
			if !yield(group, size) {
				return
			}
			rank += size
		}
	}
}

// ids returns the keys of a group as volume IDs.
func (s *State) ids(i index, group string) []chunk.VolumeID {
	return s.idsFrom(i, group, 0, math.MaxInt)
}

// idsFrom is like ids, but starts at from and returns at most limit IDs. limit must be positive.
func (s *State) idsFrom(i index, group string, from chunk.VolumeID, limit int) []chunk.VolumeID {
	ids := []chunk.VolumeID{}
	s.scan(i, group, number(from), func(key, _ []byte) bool {
		ids = append(ids, chunk.VolumeID(fromNumber(key)))
		return len(ids) < limit
	})
	return ids
}

// dueBy returns up to limit volumes that are due at now. Each key in that group of the index must be the time at which
// a volume is due, followed by its ID.
func (s *State) dueBy(i index, group string, now uint64, limit int) (due []chunk.VolumeID) {
	s.scan(i, group, "", func(key, _ []byte) bool {
		if fromNumber(key) > now {
			return false
		}
		due = append(due, chunk.VolumeID(fromNumber(key[8:])))
		return len(due) < limit
	})
	return due
}

// uuids returns the values of a group as UUIDs.
func (s *State) uuids(i index, group string) []uuid.UUID {
	ids := []uuid.UUID{}
	s.scan(i, group, "", func(_, value []byte) bool {
		ids = append(ids, uuid.UUID(value))
		return true
	})
	return ids
}

// page returns one page of a group, converted by get, and the total count. If
// match is not nil, page scans the entire group, and counts and returns only the matches.
func page[T any](s *State, i index, group string, p Page, get func(value []byte) T, match func(*T) bool) ([]T, int) {
	var found longList[T]
	total := 0
	if match == nil {
		if total = s.count(i, group); p.Limit > 0 && p.Offset < total {
			s.scan(i, group, s.seek(i, group, p.Offset), func(_, value []byte) bool {
				found.add(get(value))
				return found.len() < p.Limit
			})
		}
		return found.slice(), total
	}
	s.scan(i, group, "", func(_, value []byte) bool {
		if t := get(value); match(&t) {
			if total >= p.Offset && found.len() < p.Limit {
				found.add(t)
			}
			total++
		}
		return true
	})
	return found.slice(), total
}

// single returns one page of a list that contains only t.
func single[T any](t T, p Page) []T {
	if p.Offset > 0 || p.Limit <= 0 {
		return []T{}
	}
	return []T{t}
}
