package backup

import (
	"context"
	"errors"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// quota is one client's view of a backend that refuses uploads while it has too many pieces.
type quota struct {
	*placetest.Memory
	maxPieces *atomic.Int64
	before    func() error // called before each Put and Delete, and each listing of locks or manifests
}

func (q quota) Put(ctx context.Context, name string, data []byte) error {
	if err := q.before(); err != nil {
		return err
	}
	if stored, _ := q.Memory.List(ctx, pieces); int64(len(stored)) > q.maxPieces.Load() {
		return place.ErrFull
	}
	return q.Memory.Put(ctx, name, data)
}

func (q quota) Delete(ctx context.Context, name string) error {
	if err := q.before(); err != nil {
		return err
	}
	return q.Memory.Delete(ctx, name)
}

func (q quota) List(ctx context.Context, folder string) ([]place.Object, error) {
	if folder == locks || folder == backups {
		if err := q.before(); err != nil {
			return nil, err
		}
	}
	return q.Memory.List(ctx, folder)
}

// overQuota is a repository with two backups. It accepts uploads once both pieces of the older one are deleted.
type overQuota struct {
	quota
	unlimited *Repository
	db        *volume
	twin      *volume // has the data of the older backup, so its own backup reuses those pieces
	kept      Backup
}

func newOverQuota(t *testing.T) *overQuota {
	o := &overQuota{quota: quota{Memory: new(placetest.Memory), maxPieces: new(atomic.Int64)}, db: newVolume("db", 1), twin: newVolume("twin", 1)}
	o.unlimited = open(t, o.Memory, nil)
	o.db.write(0, 1)
	o.twin.now[0] = o.db.now[0]
	create(t, o.unlimited, o.db)
	o.db.write(0, 1)
	o.kept = create(t, o.unlimited, o.db)
	o.maxPieces.Store(2)
	return o
}

// prune calls interrupt before its nth request and all later ones, and reports whether there were that many.
func (o *overQuota) prune(t *testing.T, n int64, interrupt func() error) (interrupted bool, err error) {
	var requests atomic.Int64
	o.before = func() error {
		if requests.Add(1) < n {
			return nil
		}
		return interrupt()
	}
	r := *o.unlimited
	r.backend, r.lockTimeout = o.quota, 2*lockTime
	_, err = r.Prune(t.Context(), keepLast(1))
	return requests.Load() >= n, err
}

func proceed() error { return nil }

// A prune that is killed at any request leaves the retained backup intact, and the next one completes it.
func TestPruneOverQuotaIsKilled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for n, killed := int64(1), true; killed; n += int64(scaled(1, 7)) {
			o := newOverQuota(t)
			killed, _ = o.prune(t, n, func() error { return errors.New("killed") })
			_, err := o.prune(t, 0, proceed)
			if stored, _ := o.Memory.List(t.Context(), pieces); err != nil || len(stored) != 2 {
				t.Fatalf("after a kill at request %d, %d pieces remain: %v", n, len(stored), err)
			}
			wantRestored(t, o.unlimited, o.db, o.kept)
		}
	})
}

// At any request of the prune, the quota is raised and a backup reuses the unreferenced pieces. It
// completes before the prune continues, or a little later.
func TestPruneOverQuotaBesideStartingBackup(t *testing.T) {
	t.Parallel()
	for _, delay := range []time.Duration{0, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			for n := int64(1); ; n += int64(scaled(1, 5)) {
				o := newOverQuota(t)
				o.On = func(operation, name string, _ func()) error {
					if operation == "put" && strings.HasPrefix(name, unfinished) {
						time.Sleep(delay)
					}
					return nil
				}
				var running sync.WaitGroup
				var started atomic.Bool
				var made Backup
				_, err := o.prune(t, n, func() error {
					if !started.Swap(true) {
						o.maxPieces.Store(100)
						running.Go(func() { made = create(t, o.unlimited, o.twin) })
						time.Sleep(time.Millisecond) // ends when the backup is complete, or waits
					}
					return nil
				})
				running.Wait()
				if err != nil && !errors.Is(err, errDisturbed) {
					t.Fatalf("request %d: %v", n, err)
				}
				if !started.Load() {
					return
				}
				wantRestored(t, o.unlimited, o.twin, made)
			}
		})
	}
}

// The lock of a process on another machine stops all deletions until it has expired.
func TestPruneOverQuotaWaitsForLocks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		o := newOverQuota(t)
		check(t, o.unlimited.put(t.Context(), path.Join(locks, "backup-x-"+uuid.NewString()), []byte("{}")))
		began := time.Now()
		o.On = func(operation, name string, _ func()) error {
			if operation == "delete" && !strings.HasPrefix(name, locks) && time.Since(began) < lockTime {
				t.Errorf("%s was deleted beside a live lock", name)
			}
			return nil
		}
		_, err := o.prune(t, 0, proceed)
		check(t, err)
	})
}
