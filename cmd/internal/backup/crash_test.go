package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

func keepLast(n int) func([]time.Time) []bool {
	return func(times []time.Time) []bool {
		kept := make([]bool, len(times))
		for i := range kept {
			kept[i] = i < n
		}
		return kept
	}
}

// wantIntact checks that every listed backup restores correctly, and returns their number.
func wantIntact(t *testing.T, r *Repository, volumes ...*volume) (count int) {
	t.Helper()
	all, err := r.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, b := range all {
		i := slices.IndexFunc(volumes, func(v *volume) bool { return v.id == b.ID })
		wantRestored(t, r, volumes[i], b)
	}
	return len(all)
}

// A backup and a prune are killed just before or after each write to the backend. Completed backups stay
// intact, and the next runs succeed and leave no garbage.
func TestKilledAnywhere(t *testing.T) {
	t.Parallel()
	errKilled := errors.New("killed")
	for _, after := range []bool{false, true} {
		t.Run(fmt.Sprintf("after=%v", after), func(t *testing.T) {
			t.Parallel()
			for point, reached := 0, true; reached; point += scaled(1, 3) {
				reached = false
				synctest.Test(t, func(t *testing.T) {
					at, v, other := new(placetest.Memory), newVolume("db", 1), newVolume("other", 1)
					r := open(t, at, nil)
					v.write(0, 60)
					other.write(300, 10)
					create(t, r, v)
					v.write(0, 59) // little of the first piece is left
					create(t, r, v)
					create(t, r, other)
					v.write(10, 2)

					var mu sync.Mutex
					left := point
					at.On = func(operation, _ string, done func()) error {
						mu.Lock()
						defer mu.Unlock()
						if operation == "put" || operation == "delete" {
							left--
							if left == -1 && after {
								done()
							}
						}
						if left < 0 {
							reached = true
							return errKilled
						}
						return nil
					}
					b := v.snapshot()
					_, err := r.Create(t.Context(), b, v.source(b), new(Work))
					if err == nil {
						_, err = r.Prune(t.Context(), keepLast(1))
					}
					if err != nil && !reached {
						t.Fatal(err)
					}
					at.On = nil

					r = open(t, at, nil)
					if n := wantIntact(t, r, v, other); n < 2 {
						t.Fatalf("killed at %d: %d backups are left", point, n)
					}
					v.write(0, 5)
					create(t, r, v)
					if _, err := r.Prune(t.Context(), keepLast(1)); err != nil {
						t.Fatalf("killed at %d: prune: %v", point, err)
					}
					found, err := r.Verify(t.Context(), new(Work))
					if err != nil || found.Damaged > 0 || wantIntact(t, r, v, other) != 2 {
						t.Fatalf("killed at %d: %+v, %v", point, found, err)
					}
					time.Sleep(abandoned)
					if _, err := r.Prune(t.Context(), keepLast(1)); err != nil || len(at.Objects()) != 2+2+ledgerSize(2, 2)+found.Pieces {
						t.Fatalf("killed at %d: %d objects are left for %d pieces, %v", point, len(at.Objects()), found.Pieces, err)
					}
				})
			}
		})
	}
}

// sleeper simulates a suspended process by blocking its writes to the backend.
type sleeper struct {
	place.Backend
	until *atomic.Int64 // in nanoseconds; 0: not suspended
}

func (s sleeper) sleep(d time.Duration) { s.until.Store(time.Now().Add(d).UnixNano()) }

func (s sleeper) asleep() bool { return time.Now().UnixNano() < s.until.Load() }

func (s sleeper) wait() {
	for s.asleep() {
		time.Sleep(time.Second)
	}
}

func (s sleeper) Put(ctx context.Context, name string, data []byte) error {
	s.wait()
	return s.Backend.Put(ctx, name, data)
}

func (s sleeper) Delete(ctx context.Context, name string) error {
	s.wait()
	return s.Backend.Delete(ctx, name)
}

// A backup is suspended for an hour, so its lock expires and its pieces are pruned. It still completes intact.
func TestSuspendedBackup(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		at, v, other := new(placetest.Memory), newVolume("db", 1), newVolume("other", 1)
		v.write(0, 3*pieceBlocks)
		other.write(9, 9)
		process := sleeper{at, new(atomic.Int64)}
		r := open(t, process, nil)
		var reads atomic.Int64
		v.onAll = func() {
			if reads.Add(1) == 3 {
				process.sleep(time.Hour)
				time.Sleep(time.Hour)
			}
		}
		r.slots = make(chan struct{}, 1) // one piece after the other
		done := make(chan Backup)
		go func() { done <- create(t, r, v) }()
		time.Sleep(time.Minute)
		before := len(at.Objects())
		awake := open(t, at, nil)
		create(t, awake, other)
		if pruned, err := awake.Prune(t.Context(), keepLast(1)); err != nil || pruned.Freed == 0 {
			t.Fatalf("prune: %+v, %v; there were %d objects", pruned, err, before)
		}
		if !process.asleep() {
			t.Fatal("the other process waited instead of expiring the lock")
		}
		wantRestored(t, awake, v, <-done)
	})
}

// slowToPublish suspends its process for an hour before it writes a finished manifest.
type slowToPublish struct{ sleeper }

func (s slowToPublish) Put(ctx context.Context, name string, data []byte) error {
	if strings.HasPrefix(name, backups) {
		s.sleep(time.Hour)
	}
	return s.sleeper.Put(ctx, name, data)
}

// A backup is suspended after the last check of its lock. Only its unfinished manifest protects its pieces.
func TestBackupSuspendedWhilePublishing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		at, v := new(placetest.Memory), newVolume("db", 1)
		v.write(0, 3*pieceBlocks)
		process := slowToPublish{sleeper{at, new(atomic.Int64)}}
		r := open(t, process, nil)
		done := make(chan Backup, 1)
		go func() { done <- create(t, r, v) }()
		time.Sleep(time.Minute)
		awake := open(t, at, nil)
		if pruned, err := awake.Prune(t.Context(), keepLast(1)); err != nil || pruned.Freed != 0 {
			t.Errorf("prune: %+v, %v; want nothing freed", pruned, err)
		}
		if !process.asleep() {
			t.Error("the other process waited instead of expiring the lock")
		}
		wantRestored(t, awake, v, <-done)
	})
}

// A prune that was suspended does not delete pieces that a newer backup references.
func TestSuspendedPrune(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		at, v := new(placetest.Memory), newVolume("db", 1)
		process := sleeper{at, new(atomic.Int64)}
		r := open(t, process, nil)
		for i := range 40 {
			v.write(i*pieceBlocks, pieceBlocks/2)
		}
		create(t, r, v)
		had := v.now
		v.now = make(disk)
		create(t, r, v)
		var deleted atomic.Int64
		at.On = func(operation, name string, _ func()) error {
			if operation == "delete" && strings.HasPrefix(name, pieces) {
				if deleted.Add(1) == 2 {
					process.sleep(time.Hour)
				}
			}
			return nil
		}
		failure := make(chan error)
		go func() { _, err := r.Prune(t.Context(), keepLast(1)); failure <- err }()
		time.Sleep(time.Minute)
		v.now = had // the pieces being deleted are needed again
		awake := open(t, at, nil)
		b := create(t, awake, v)
		if !process.asleep() {
			t.Fatal("the other process waited instead of expiring the lock")
		}
		if err := <-failure; !errors.Is(err, errLost) {
			t.Errorf("Prune: got %v, want errLost", err)
		}
		wantRestored(t, awake, v, b)
	})
}

// Backups of different volumes run concurrently. A backup of the same volume and a prune wait, and name
// the holder of the lock if they time out.
func TestLocking(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := open(t, new(placetest.Memory), nil)
		slow, quick := newVolume("slow", 1), newVolume("quick", 1)
		slow.write(0, 5)
		quick.write(0, 5)
		wait := 5 * time.Minute
		slow.onAll = func() { time.Sleep(wait) }
		began := time.Now()
		done := make(chan Backup)
		back := func() { go func() { done <- create(t, r, slow) }(); time.Sleep(time.Second) }
		back()
		create(t, r, quick)
		if time.Since(began) > time.Minute {
			t.Error("a backup waits for that of another volume")
		}
		if _, err := r.Prune(t.Context(), keepLast(1)); err != nil || time.Since(began) < wait {
			t.Errorf("Prune did not wait for the backup: %v after %v", err, time.Since(began))
		}
		<-done
		began, slow.now = time.Now(), disk{7: 7}
		back()
		create(t, r, slow)
		if time.Since(began) < wait {
			t.Error("two backups of one volume ran concurrently")
		}
		<-done
		wait, slow.now = time.Hour, disk{8: 8}
		back()
		if _, err := r.Prune(t.Context(), keepLast(1)); err == nil || !strings.Contains(err.Error(), "is in use by") || !strings.Contains(err.Error(), "backup") {
			t.Errorf("Prune during a long backup: %v", err)
		}
		<-done
	})
}

// Without a boot ID, no lock owner is declared dead, because the PID may belong to another machine.
func TestMachineIdentity(t *testing.T) {
	t.Parallel()
	proc := t.TempDir()
	if here := machine("/proc"); here == "" || here != self().Machine {
		t.Errorf("this machine is %q, and then %q", here, self().Machine)
	}
	if err := os.MkdirAll(proc+"/self/ns", 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("pid:[4026531836]", proc+"/self/ns/pid"); err != nil { // the same on every machine
		t.Fatal(err)
	}
	const unused = 1 << 30 // above any PID limit
	if o := (owner{Machine: machine(proc), PID: unused}); o.Machine != "" || o.dead() {
		t.Errorf("a machine without a boot is %q", o.Machine)
	}
	if !(owner{Machine: self().Machine, PID: unused}).dead() {
		t.Error("a nonexistent process is not reported dead")
	}
}

// A backup fails on a full backend and resumes later. It survives an outage of one minute.
func TestBackendFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		at, v := new(placetest.Memory), newVolume("db", 1)
		r := open(t, place.Patient(at, patience, slog.New(slog.DiscardHandler)), nil)
		v.write(0, pieceBlocks)
		create(t, r, v)
		v.write(0, 5*pieceBlocks)
		var puts atomic.Int64
		at.On = func(operation, name string, _ func()) error {
			if operation == "put" && strings.HasPrefix(name, pieces) {
				if puts.Add(1) > 3 {
					return place.ErrFull
				}
			}
			return nil
		}
		b := v.snapshot()
		if _, err := r.Create(t.Context(), b, v.source(b), new(Work)); !errors.Is(err, place.ErrFull) {
			t.Fatalf("where no space is left: %v", err)
		}
		wantIntact(t, r, v)
		began := time.Now()
		at.On = func(string, string, func()) error {
			if since := time.Since(began); since > 10*time.Millisecond && since < time.Minute {
				return errors.New("no route to host")
			}
			time.Sleep(time.Millisecond)
			return nil
		}
		w := new(Work)
		made, err := r.Create(t.Context(), b, v.source(b), w)
		if err != nil || time.Since(began) < time.Minute {
			t.Fatalf("after %v: %v", time.Since(began), err)
		}
		if made.Sent > 3*pieceBlocks*blockSize {
			t.Errorf("%d bytes are sent again", made.Sent)
		}
		wantRestored(t, r, v, made)
	})
}

// On a full backend, Prune deletes manifests to free the space for its lock.
func TestPruneOnFullBackend(t *testing.T) {
	t.Parallel()
	at, v := new(placetest.Memory), newVolume("db", 1)
	r := open(t, at, nil)
	for range 2 {
		v.write(0, 5)
		create(t, r, v)
	}
	var room atomic.Bool
	at.On = func(operation, name string, _ func()) error {
		if operation == "put" && !room.Load() {
			return place.ErrFull
		}
		room.Store(room.Load() || operation == "delete" && strings.HasPrefix(name, backups))
		return nil
	}
	if done, err := r.Prune(t.Context(), keepLast(1)); err != nil || len(done.Deleted) != 1 || done.Freed == 0 {
		t.Errorf("%+v, %v", done, err)
	}
}

// Verify and Prune name the backups that reference a damaged piece. The next backup repairs them.
func TestDamage(t *testing.T) {
	t.Parallel()
	for name, harm := range map[string]func(data []byte) []byte{
		"a flipped bit": func(data []byte) []byte { data[len(data)/2] ^= 1; return data },
		"an empty file": func([]byte) []byte { return nil },
		"a lost file":   nil,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			at, v, other := new(placetest.Memory), newVolume("db", 1), newVolume("other", 1)
			r := open(t, at, nil)
			v.write(0, 2*pieceBlocks)
			other.write(0, 3)
			first := create(t, r, v)
			create(t, r, other)
			v.write(pieceBlocks, 5)
			second := create(t, r, v)
			list, err := r.list(t.Context(), 0, second.lists[0].name)
			if err != nil {
				t.Fatal(err)
			}
			object := "pieces/" + list[0].name[:2] + "/" + list[0].name
			if harm == nil {
				at.Delete(t.Context(), object)
				done, err := r.Prune(t.Context(), keepLast(9))
				if err != nil || !slices.Equal(done.Touched, []string{first.String(), second.String()}) {
					t.Errorf("prune: %+v, %v", done, err)
				}
			} else {
				at.Put(t.Context(), object, harm(at.Objects()[object]))
				found, err := r.Verify(t.Context(), new(Work))
				if err != nil || found.Damaged != 1 || !slices.Equal(found.Touched, []string{first.String(), second.String()}) {
					t.Errorf("verify: %+v, %v", found, err)
				}
			}
			if err := r.Restore(t.Context(), second, &target{size: v.size, blocks: make(map[int][]byte)}, new(Work)); err == nil {
				t.Error("a damaged backup is restored")
			}
			create(t, r, v)
			if found, err := r.Verify(t.Context(), new(Work)); err != nil || found.Damaged > 0 {
				t.Errorf("after another backup: %+v, %v", found, err)
			}
			wantIntact(t, r, v, other)
			for name := range at.Objects() {
				if strings.HasPrefix(name, damages) {
					t.Errorf("%s is left", name)
				}
			}
		})
	}
}

// If any piece or block list is lost, the next backup that lists the pieces, or a repeat of the same one, detects and logs it
// and uploads only that data again. All backups are then intact.
func TestLostFiles(t *testing.T) {
	t.Parallel()
	at, v := new(placetest.Memory), newVolume("db", 3)
	r := open(t, at, nil)
	var said bytes.Buffer
	r.log = slog.New(slog.NewTextHandler(&said, nil))
	blocks := scaled(2*pieceBlocks, 20)
	for region := range 3 {
		v.write(region*regionBlocks, blocks)
	}
	b := create(t, r, v)
	from := v.source(b)
	for name, data := range at.Objects() {
		if !strings.HasPrefix(name, pieces) {
			continue
		}
		if len(data) < 10_000 { // a block list, which the check reads
			data[len(data)/2] ^= 1
		} else {
			data = nil
		}
		for what, harm := range map[string]func() error{
			"lost":    func() error { return at.Delete(t.Context(), name) },
			"damaged": func() error { return at.Put(t.Context(), name, data) },
		} {
			for _, next := range []func(){
				func() { b = create(t, r, v) },
				func() {
					if _, err := r.Create(t.Context(), b, from, new(Work)); err != nil {
						t.Fatal(err)
					}
				},
			} {
				if err := harm(); err != nil {
					t.Fatal(err)
				}
				check(t, at.Delete(t.Context(), checked))
				from = v.source(b)
				said.Reset()
				v.read.Store(0)
				next()
				if !strings.Contains(said.String(), "files=1") || v.read.Load() > int64(blocks)*blockSize {
					t.Errorf("%s is %s: %d bytes are read, log: %s", name, what, v.read.Load(), said.String())
				}
				if found, err := r.Verify(t.Context(), new(Work)); err != nil || found.Damaged > 0 {
					t.Fatalf("%s was %s: %+v, %v", name, what, found, err)
				}
			}
		}
	}
	wantIntact(t, r, v)

	// Without the latest backup there is no base, because earlier snapshots are deleted.
	if err := r.Delete(t.Context(), b); err != nil {
		t.Fatal(err)
	}
	for snapshot := range v.past {
		v.past[snapshot] = nil
	}
	said.Reset()
	b = create(t, r, v)
	if !strings.Contains(said.String(), "the latest one or its snapshot was deleted") {
		t.Errorf("the latest backup is lost, log: %s", said.String())
	}
	wantRestored(t, r, v, b)
}

// A resumed restore does not write the same data again.
func TestRestoreResumes(t *testing.T) {
	t.Parallel()
	r, v := open(t, new(placetest.Memory), nil), newVolume("db", 2)
	for i := range 12 {
		v.write(i*pieceBlocks, pieceBlocks)
	}
	v.write(regionBlocks+5, 1)
	v.write(regionBlocks+7, 1)
	b := create(t, r, v)
	to := &target{size: v.size, blocks: make(map[int][]byte)}
	tries := 1
	for ; ; tries++ {
		to.fail = 4
		if err := r.Restore(t.Context(), b, to, new(Work)); err == nil {
			break
		} else if tries > 12 || !strings.Contains(err.Error(), "gone") {
			t.Fatalf("after %d tries: %v", tries, err)
		}
	}
	// Each attempt may rewrite one run of the piece that has two.
	if len(to.blocks) != 12*pieceBlocks+2 || to.written > len(to.blocks)+tries {
		t.Errorf("%d blocks are written, %d in all", len(to.blocks), to.written)
	}
}
