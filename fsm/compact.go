package fsm

import (
	"context"
	"errors"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
)

// A bbolt file keeps its largest size, and the kernel cannot drop the free pages of a memory file. So a server
// copies the records of a mostly empty state into a new file when it loads that state.
const (
	minWaste     = 1 << 20 // the bytes of free pages below which a copy is not worth its time
	compactBatch = 4 << 20 // the bytes that one transaction of the copy holds in memory
)

// compacted returns a database with the same records as db, which must be verified. If that is a copy, it
// closes db. It returns db itself if the copy fails, because a server must start even then.
func (db database) compacted() database {
	info, err := db.file.Stat()
	if err != nil {
		return db
	}
	waste := int64(db.Stats().FreePageN) * int64(db.Info().PageSize)
	if waste < max(minWaste, info.Size()/4) {
		return db
	}

	file, err := bolt.NewMemoryFile(db.file.Name())
	if err != nil {
		return db
	}
	compact, err := openDatabase(file)
	if err != nil {
		return db
	}

	kept, dropped := compact, db
	if err := db.copyTo(compact); err != nil {
		kept, dropped = db, compact
	}
	_ = dropped.Close() // a memory file has nothing to flush
	return kept
}

// copyTo copies all records and the sums of their checksums into an empty database, and compares their hashes.
func (db database) copyTo(target database) error {
	if err := bbolt.Compact(target.DB.DB, db.DB.DB, compactBatch); err != nil {
		return err
	}

	want, errSource := db.hashRecords()
	got, errTarget := target.hashRecords()
	if err := errors.Join(errSource, errTarget); err != nil {
		return err
	}
	if got != want {
		return errors.New("the copy of the state has another hash")
	}
	return nil
}

// withoutReceipts verifies db, and copies all its records but the receipts into a new database.
func (db database) withoutReceipts(ctx context.Context) (database, error) {
	file, err := bolt.NewMemoryFile(db.file.Name())
	if err != nil {
		return database{}, err
	}
	target, err := openDatabase(file)
	if err != nil {
		return database{}, err
	}

	err = db.view(func(source *State) error {
		if err := db.verify(ctx, source); err != nil {
			return err
		}
		return source.tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			if string(name) == bucketReceipts {
				return nil
			}
			return target.copyBucket(ctx, name, b)
		})
	})
	if err == nil {
		err = target.Update(startWithoutReceipts)
	}
	if err != nil {
		return database{}, errors.Join(err, target.Close())
	}
	return target, nil
}

// copyBucket adds a bucket of another database, with its records and the sum of their checksums.
func (db database) copyBucket(ctx context.Context, name []byte, source *bbolt.Bucket) error {
	c := source.Cursor()
	key, value := c.First()
	copyBatch := func(tx *bbolt.Tx) error {
		target, err := tx.CreateBucketIfNotExists(name)
		if err != nil {
			return err
		}

		target.FillPercent = 1
		for size := 0; key != nil && size < compactBatch; key, value = c.Next() {
			must(target.Put(key, value))
			size += len(key) + len(value)
		}
		return target.SetSequence(source.Sequence())
	}

	for ctx.Err() == nil {
		if err := db.Update(copyBatch); err != nil || key == nil {
			return err
		}
	}
	return ctx.Err()
}

// startWithoutReceipts gives a copy that lacks the bucket of the receipts an empty one, if its format needs that.
func startWithoutReceipts(tx *bbolt.Tx) error {
	s := &State{tx: tx}
	if s.Format() < receiptFormat {
		return nil
	}

	for _, class := range receiptClasses {
		if s.meta(class.metaWeight) != 0 {
			s.setMeta(class.metaWeight, 0)
		}
	}
	for _, key := range []string{metaNumberedReceipts, metaDroppedReceipt} { // a restored cluster numbers its receipts from 1
		must(s.bucket(bucketMeta).Delete([]byte(key)))
	}

	_, err := tx.CreateBucket([]byte(bucketReceipts))
	return err
}

// hashRecords returns a hash of all that the file stores.
func (db database) hashRecords() (sum string, err error) {
	err = db.view(func(s *State) error {
		sum = string(s.hashRecords().Sum(nil))
		return nil
	})
	return sum, err
}
