package store

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
)

// remember returns a function that gives a bucket its present content again, as the loss of its page would.
func (r *forgetRig) remember(b kv.Bucket) (revert func(*bbolt.Tx) error) {
	values := make(map[string][]byte)
	must(r.t, r.meta.KV().View(func(tx *bbolt.Tx) error {
		for key, value := range b.All(tx, nil, nil) {
			values[string(key)] = bytes.Clone(value)
		}
		return nil
	}))
	return func(tx *bbolt.Tx) error {
		err := b.DeletePrefix(tx, nil)
		for key, value := range values {
			err = errors.Join(err, b.Put(tx, []byte(key), value))
		}
		return err
	}
}

// An outdated bucket costs at most the chunk that has changed since, and brings no deleted chunk back.
func TestOutdatedBucket(t *testing.T) {
	t.Parallel()
	for bucket, want := range map[kv.Bucket]recollection{
		"chunks":  {unreadable: 1},
		"members": {unreadable: 1},
		"layers":  {},
		"mirror":  {},
	} {
		t.Run(string(bucket), func(t *testing.T) {
			r, deleted := newForgetRig(t, 4), chunk.Ref{Volume: 2}
			r.apply(writeOp(deleted, 1, 0, filled(1, 1)))
			r.save()
			revert := r.remember(bucket)
			r.write(0)
			r.apply(deletion(deleted))
			r.save()
			must(t, r.update(revert))
			_ = r.checkChunk(t.Context(), ref10, func(Finding) {}, unpaced) // stops the store if a bucket of the index is outdated
			r.disk.Kill(closeIfFailed(r.Store))

			want.last = r.lsn
			if got := r.recall(r.lsn); got != want {
				t.Errorf("the store has %+v, want %+v", got, want)
			}
			if volumes, err := r.Volumes(); len(volumes) != 1 || err != nil {
				t.Errorf("the store has volumes %v, %v", volumes, err)
			}
			if drive, _ := r.Forgetful(); !drive {
				t.Error("the store does not blame its drive")
			}
			r.reopen()
			if drive, _ := r.Forgetful(); drive {
				t.Error("the store still blames its drive after a restart")
			}
		})
	}
}

// The witnesses expose a directory and a member that are both outdated, also after later checkpoints.
func TestOutdatedPair(t *testing.T) {
	t.Parallel()
	r := newForgetRig(t, 4)
	directories, members := r.remember("chunks"), r.remember("members")
	r.write(0)
	r.reopen()
	r.save()
	must(t, errors.Join(r.update(directories), r.update(members)))
	r.disk.Kill(r.Store)

	want := recollection{last: r.lsn, gap: chunk.GapAtEnd | chunk.GapInContent, unreadable: 1}
	if got := r.recall(r.lsn); got != want {
		t.Errorf("the store has %+v, want %+v", got, want)
	}
}

// Without a witness, a read itself must notice that its directory is outdated.
func TestOutdatedDirectoryIsNotRead(t *testing.T) {
	t.Parallel()
	r := newForgetRig(t, 4)
	revert := r.remember("chunks")
	r.write(0)
	r.save()
	must(t, r.index.RestoreWitnesses(nil))
	must(t, r.update(revert))
	r.reopen()
	if err := r.ReadAt(head(1), ref10, filled(1, 0), 0); !errors.Is(err, ErrReopen) {
		t.Errorf("the read returns %v", err)
	}
}

// closeIfFailed lets a store that has stopped request its rebuild.
func closeIfFailed(s *Store) *Store {
	if s.Err() != nil {
		s.Close()
	}
	return s
}

// A rebuild uses the earlier versions of lost pages. It takes a directory from them only if that is still current, and it
// keeps a chunk that only they list from reading as zeros.
func TestRebuildUsesFreePages(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		lost []string
		want recollection
	}{
		"directories":     {[]string{"chunks"}, recollection{unreadable: 1}},
		"list of buckets": {[]string{""}, recollection{}},
		"all lists":       {[]string{"chunks", "members", "layers"}, recollection{unreadable: 4, gap: chunk.GapAtEnd | chunk.GapInContent}},
	} {
		t.Run(name, func(t *testing.T) {
			r := newForgetRig(t, 4)
			reader, err := r.meta.KV().Begin(false) // keeps the next transactions from reusing the present pages
			must(t, err)
			r.write(0)
			r.save()
			must(t, reader.Rollback())

			var pages []int64
			must(t, r.meta.KV().View(func(tx *bbolt.Tx) error {
				for _, bucket := range test.lost {
					b := cmp.Or(tx.Bucket([]byte(bucket)), tx.Cursor().Bucket())
					pages = append(pages, int64(b.RootPage()))
				}
				return nil
			}))
			r.disk.Kill(r.Store)
			for _, page := range pages {
				file, err := r.disk.Open(indexDBFile)
				must(t, errors.Join(err, file.WriteAt(make([]byte, os.Getpagesize()), page*int64(os.Getpagesize()))))
			}

			test.want.last = r.lsn
			if got := r.recall(r.lsn); got != test.want {
				t.Errorf("the store has %+v, want %+v", got, test.want)
			}
		})
	}
}
