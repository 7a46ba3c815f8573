package metadb

import (
	"bytes"
	"encoding/binary"
	"errors"
	"reflect"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/history"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
)

// A page stands for the keys of a bucket that have a prefix.
type page struct {
	bucket kv.Bucket
	prefix string
}

// read returns a function that gives the page its present content again.
func (p page) read(t *testing.T, db *DB) (revert func(*bbolt.Tx) error) {
	values := make(map[string][]byte)
	must(t, db.KV().View(func(tx *bbolt.Tx) error {
		for key, value := range p.bucket.All(tx, []byte(p.prefix), []byte(p.prefix)) {
			values[string(key)] = bytes.Clone(value)
		}
		return nil
	}))
	return func(tx *bbolt.Tx) error {
		err := p.erase(tx)
		for key, value := range values {
			err = errors.Join(err, p.bucket.Put(tx, []byte(key), value))
		}
		return err
	}
}

func (p page) erase(tx *bbolt.Tx) error { return p.bucket.DeletePrefix(tx, []byte(p.prefix)) }

// rebuildFrom returns the database that a rebuild makes of the one in dir.
func rebuildFrom(t *testing.T, dir string) (*DB, kv.Doubts) {
	t.Helper()
	remains, err := kv.Salvage(openFile(t, dir).ReadAt, Sources())
	must(t, err)
	rebuilt := open(t, t.TempDir(), storeID)
	_, err = rebuilt.RestoreState(remains)
	must(t, errors.Join(err, rebuilt.UpdateMirror()))
	return rebuilt, remains.Doubts
}

// An outdated or missing copy is detected, and the other one wins. The second checkpoint is at the same position as
// the first, and has lower LSNs, as after a reset.
func TestNewerCopyWins(t *testing.T) {
	for name, test := range map[string]struct {
		outdated, missing []page
		want              kv.Doubts
		beyondRepair      bool
	}{
		"missing tokens":       {missing: []page{{"tokens", ""}}},
		"missing mirror":       {missing: []page{{"mirror", ""}}},
		"old tokens":           {outdated: []page{{"tokens", ""}}},
		"old mirror of tokens": {outdated: []page{{"mirror", "t"}}},
		"old copysets":         {outdated: []page{{"copysets", ""}}, want: kv.Doubts{Stale: true}},
		"old mirror of state":  {outdated: []page{{"mirror", "j"}}, want: kv.Doubts{Stale: true}},
		"old original":         {outdated: []page{{"journal", ""}, {"copysets", ""}, {"tokens", ""}}, want: kv.Doubts{Stale: true, Inexact: true}},
		"both old":             {outdated: []page{{"copysets", ""}, {"mirror", "c"}}, want: kv.Doubts{Inexact: true}, beyondRepair: true},
		"both missing":         {missing: []page{{"copysets", ""}, {"mirror", "c"}}, want: kv.Doubts{Inexact: true}, beyondRepair: true},
	} {
		t.Run(name, func(t *testing.T) {
			db, dir := withExample(t)
			var faults []func(*bbolt.Tx) error
			for _, p := range test.outdated {
				faults = append(faults, p.read(t, db))
			}
			for _, p := range test.missing {
				faults = append(faults, p.erase)
			}

			second, replacement := example(), tokens{2: {Attachment: 1}}
			second.Copysets[1] = history.Saved{Last: 1, Replaced: true, Tokens: replacement}
			must(t, errors.Join(db.Save(second, noIndex), db.UpdateMirror()))
			for _, fault := range faults {
				must(t, db.commit(fault))
			}
			if err := db.UpdateMirror(); !errors.Is(err, chunk.ErrDamaged) {
				t.Errorf("the comparison of the copies returns %v", err)
			}

			rebuilt, doubts := rebuildFrom(t, dir)
			if doubts != test.want {
				t.Errorf("doubts %+v, want %+v", doubts, test.want)
			}
			if !test.beyondRepair {
				second.Copysets[1], second.Damage.Suspect = history.Saved{Last: 1, Tokens: replacement}, true
				expectCheckpoint(t, rebuilt, second)
			}
		})
	}
}

// rootOf returns the first page of a bucket, or of the list of buckets if name is empty.
func rootOf(t *testing.T, db *DB, name kv.Bucket) (id int64) {
	must(t, db.KV().View(func(tx *bbolt.Tx) error {
		bucket := tx.Cursor().Bucket()
		if name != "" {
			bucket = tx.Bucket([]byte(name))
		}
		id = int64(bucket.Root())
		return nil
	}))
	return id
}

// Lost writes can leave two versions of the mirror's page in use. The older witnesses would confirm an outdated index.
func TestWitnessesBelongToTheState(t *testing.T) {
	const other kv.Bucket = "other"
	for _, test := range []struct{ older, newer string }{{"aaaaaaaa", "bbbbbbbb"}, {"bbbbbbbb", "aaaaaaaa"}} {
		db, dir := withExample(t)
		file, size := openFile(t, dir), int64(db.KV().Info().PageSize)
		save := func(witnesses string) {
			c := example()
			c.Witnesses = []byte(witnesses)
			must(t, errors.Join(db.Save(c, other.Isolate), db.Confirm()))
		}

		save(test.older)
		olderMirror := make([]byte, size)
		must(t, file.ReadAt(olderMirror, rootOf(t, db, bucketMirror)*size))
		save(test.newer)

		// Another bucket's page still has the older mirror. Without the list of buckets, only the values identify a page.
		reused, list := rootOf(t, db, other), rootOf(t, db, "")
		binary.LittleEndian.PutUint64(olderMirror, uint64(reused))
		must(t, errors.Join(file.WriteAt(olderMirror, reused*size), file.WriteAt(make([]byte, size), list*size)))

		remains, err := kv.Salvage(file.ReadAt, Sources())
		must(t, err)
		saved, err := open(t, t.TempDir(), storeID).RestoreState(remains)
		must(t, err)
		if string(saved.Witnesses) != test.newer {
			t.Errorf("the state has the witnesses %q, want %q", saved.Witnesses, test.newer)
		}
	}
}

func TestNewerLossWins(t *testing.T) {
	db, dir := withExample(t)
	must(t, db.SaveLoss(Loss{}))
	revert, want := page{"journal", ""}.read(t, db), Loss{Unmarked: true, Inexact: true, Forgetful: Drive | JournalDevice}
	must(t, errors.Join(db.SaveLoss(want), db.commit(revert)))

	rebuilt, _ := rebuildFrom(t, dir)
	if got, err := rebuilt.LoadLoss(); !reflect.DeepEqual(got, want) || err != nil {
		t.Errorf("the loss is %+v, %v; want %+v", got, err, want)
	}
}

// Version 0.3.0 neither numbers its checkpoints nor mirrors them.
func TestOlderVersionIsNoDamage(t *testing.T) {
	db, dir := withExample(t)
	witnessed := example()
	witnessed.Witnesses = []byte("outdated by the older version")
	must(t, db.Save(witnessed, noIndex))
	must(t, db.commit(func(tx *bbolt.Tx) error {
		original := kv.Bucket(bucketJournal)
		return errors.Join(original.Put(tx, keyState, revision{}.in(original.Get(tx, keyState))), page{"mirror", "t"}.erase(tx))
	}))
	must(t, errors.Join(db.UpdateMirror(), db.SaveLoss(Loss{})))
	expectCheckpoint(t, db, example())
	must(t, errors.Join(db.Save(example(), noIndex), db.UpdateMirror()))

	must(t, db.commit(page{"tokens", ""}.erase))
	if _, doubts := rebuildFrom(t, dir); doubts != (kv.Doubts{}) {
		t.Errorf("the updated mirror leaves the doubts %+v", doubts)
	}
}

// Without a digest, nothing shows which of two copies is current.
func TestOlderVersionLeavesDoubt(t *testing.T) {
	db, dir := withExample(t)
	must(t, db.commit(func(tx *bbolt.Tx) error {
		unnumbered := revision{}.in(kv.Bucket(bucketJournal).Get(tx, keyState))
		return errors.Join(bucketJournal.Put(tx, keyState, unnumbered), kv.Bucket(bucketCopysets).Put(tx, []byte{0, 0, 0, 1}, make([]byte, 48)))
	}))
	if _, doubts := rebuildFrom(t, dir); !doubts.Inexact {
		t.Errorf("doubts %+v", doubts)
	}
}
