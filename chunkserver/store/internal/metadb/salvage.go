package metadb

import (
	"errors"
	"fmt"
	"maps"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/internal/scrub"
)

// Sources returns the buckets that [DB.RestoreState] needs from a corrupt database.
func Sources() []kv.Bucket {
	buckets := []kv.Bucket{bucketMirror}
	for _, b := range mirroredBuckets {
		buckets = append(buckets, kv.Bucket(b))
	}
	return buckets
}

// RestoreState saves the state of the journal and the copysets from a corrupt database, and marks the
// disk as suspect. It returns that state, and adds its doubts to old.
func (m *DB) RestoreState(old *kv.Remains) (*Checkpoint, error) {
	records, err := salvageState(old)
	if err != nil {
		return nil, err
	}
	if err := m.commit(records.save); err != nil {
		return nil, err
	}

	saved, err := m.Load()
	if err != nil {
		return nil, err
	}

	// The rebuild changes the directories of the chunks that have lost records.
	if err := m.commit(func(tx *bbolt.Tx) error { return bucketJournal.DeletePrefix(tx, keyWitnesses) }); err != nil {
		return nil, err
	}
	return saved, m.SaveDamage(scrub.Summary{Suspect: true, Left: saved.Damage.Left})
}

// salvageState returns the newest state that a corrupt database has.
func salvageState(old *kv.Remains) (stateRecords, error) {
	original, mirror, err := salvageCopies(old.Each)
	if err != nil {
		return nil, err
	}
	if err := alignWithState(old, original, mirror); err != nil {
		return nil, err
	}

	newer, older := original, mirror
	if isNewer(mirror[mirroredState], original[mirroredState]) {
		newer, older = mirror, original
	}
	if newer.contradicts(older) {
		// The original of keyState is in a page that lists buckets. If that page is outdated, those buckets are too.
		listIsStale := original[mirroredState] != "" && original[mirroredState] != newer[mirroredState]
		old.Stale, old.Inexact = true, listIsStale || old.Damaged > 1
	}

	merged := newer.over(older)
	journal := merged.journal()
	for _, candidate := range []stateRecords{merged, older.over(newer), newer, older} {
		if records := journal.over(candidate); records.isExact() {
			old.Inexact = old.Inexact || old.Stale && records.revision().number == 0 // only the count has been checked
			return records, nil
		}
	}

	old.Inexact = true
	return approximateState(old, merged)
}

// salvageCopies returns the records that each finds of the two copies. Of several values of a key, it takes the newest.
func salvageCopies(each func(kv.Bucket, func(key, value []byte) error) error) (original, mirror stateRecords, err error) {
	original, mirror = make(stateRecords), make(stateRecords)
	err = each(bucketMirror, func(key, value []byte) error {
		mirror.raise(string(key), string(value))
		return nil
	})
	for _, b := range mirroredBuckets {
		err = errors.Join(err, each(kv.Bucket(b), func(key, value []byte) error {
			original.raise(string(b.mirrorKey(key)), string(value))
			return nil
		}))
	}
	return original, mirror, err
}

// alignWithState gives each copy the records of bucketJournal that share a page with its keyState.
//
// Lost writes can leave several versions of that page in use. Of the journal's records, only keyState shows its age. Older
// witnesses beside a newer state would confirm an outdated index, and the store would return old data.
func alignWithState(old *kv.Remains, original, mirror stateRecords) error {
	err := old.EachBeside(kv.Bucket(bucketJournal), keyState, []byte(original[mirroredState]), func(key, value []byte) error {
		original[string(bucketJournal.mirrorKey(key))] = string(value)
		return nil
	})
	if err != nil {
		return err
	}

	return old.EachBeside(bucketMirror, []byte(mirroredState), []byte(mirror[mirroredState]), func(key, value []byte) error {
		if key[0] == bucketJournal[0] {
			mirror[string(key)] = string(value)
		}
		return nil
	})
}

// approximateState completes an incomplete state with the values that earlier checkpoints have left in free pages.
func approximateState(old *kv.Remains, current stateRecords) (stateRecords, error) {
	earlier, earlierMirror, err := salvageCopies(old.EachUnused)
	if err != nil {
		return nil, err
	}
	for key, value := range earlierMirror {
		earlier.raise(key, value)
	}

	records := current.over(earlier)
	if len(records[mirroredState]) != stateLen {
		return nil, fmt.Errorf("%w: both copies of the state of the journal", chunk.ErrDamaged)
	}
	delete(records, string(bucketJournal.mirrorKey(keyEnd)))       // it may belong to another checkpoint
	delete(records, string(bucketJournal.mirrorKey(keyWitnesses))) // likewise
	maps.DeleteFunc(records, func(key, _ string) bool { return records.isOrphanedToken(key) })

	next := revision{records.revision().number + 1, records.digest()}
	records[mirroredState] = string(next.in([]byte(records[mirroredState])))
	records[mirroredCount] = records.count()
	return records, nil
}

// raise stores a value, unless r has a newer one.
func (r stateRecords) raise(key, value string) {
	if known, found := r[key]; !found || isNewer(value, known) {
		r[key] = value
	}
}

// over returns r, completed with the keys that only other has.
func (r stateRecords) over(other stateRecords) stateRecords {
	merged := maps.Clone(other)
	maps.Copy(merged, r)
	return merged
}

// journal returns the records of bucketJournal.
func (r stateRecords) journal() stateRecords {
	only := maps.Clone(r)
	maps.DeleteFunc(only, func(key, _ string) bool { return key[0] != bucketJournal[0] })
	return only
}

// contradicts reports whether a key has different values in r and other.
func (r stateRecords) contradicts(other stateRecords) bool {
	for key, value := range r {
		if second, found := other[key]; found && second != value {
			return true
		}
	}
	return false
}

// isExact reports whether r has all records of the checkpoint that its keyState describes.
func (r stateRecords) isExact() bool {
	for _, key := range [][]byte{keyState, keyStore, keyScrub} {
		if r[string(bucketJournal.mirrorKey(key))] == "" {
			return false
		}
	}
	return r[mirroredCount] == r.count() && r.matchesDigest()
}

// isOrphanedToken reports whether key is that of a token whose copyset r lacks.
func (r stateRecords) isOrphanedToken(key string) bool {
	if key[0] != bucketTokens[0] {
		return false
	}
	copyset := []byte(key[1:5])
	return r[string(bucketCopysets.mirrorKey(copyset))] == ""
}
