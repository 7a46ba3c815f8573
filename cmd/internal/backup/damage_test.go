package backup

import (
	"errors"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// pieceOf returns the object that holds a block of a backup's first region.
func pieceOf(t *testing.T, r *Repository, b Backup, block int) string {
	t.Helper()
	all, err := r.list(t.Context(), 0, b.lists[0].name)
	check(t, err)
	i := slices.IndexFunc(all, func(p stored) bool {
		return slices.ContainsFunc(p.runs, func(one run) bool { return one.at <= block && block < one.at+one.count })
	})
	return pieceObject(all[i].name)
}

// corrupt flips a bit of an object without changing its size.
func corrupt(t *testing.T, at *placetest.Memory, object string) {
	t.Helper()
	data := at.Objects()[object]
	data[len(data)/2] ^= 1
	check(t, at.Put(t.Context(), object, data))
}

// A restore writes everything but the damaged ranges, lists those, and records the damage so that
// the next backup repairs it without a Verify.
func TestRestoreSkipsAndRecordsDamage(t *testing.T) {
	t.Parallel()
	at, v := new(placetest.Memory), newVolume("db", 3)
	r := open(t, at, nil)
	v.write(0, 20)
	v.write(regionBlocks, 3)
	v.write(2*regionBlocks, 4)
	create(t, r, v)
	v.write(5, 2)
	v.write(30, 1)
	b := create(t, r, v)
	corrupt(t, at, pieceOf(t, r, b, 5))
	check(t, at.Delete(t.Context(), pieceObject(b.lists[1].name)))

	want := []Range{{5 * blockSize, 2 * blockSize}, {30 * blockSize, blockSize}, {regionSize, regionSize}}
	to := &target{size: v.size, blocks: make(map[int][]byte)}
	for range 2 { // a resumed restore reports the same
		err := r.Restore(t.Context(), b, to, new(Work))
		if damage, ok := errors.AsType[*DamageError](err); !ok || !slices.Equal(damage.Missing, want) || len(to.blocks) != 18+4 {
			t.Fatalf("Restore wrote %d blocks and returned %#v; want 22 blocks and missing ranges %v", len(to.blocks), err, want)
		}
	}
	// Earlier versions have also written each record to the volume's folder.
	for _, name := range objectsUnder(at, damages) {
		check(t, at.Put(t.Context(), path.Join(damages, r.folder(v.id), path.Base(name)), nil))
	}
	log := captureLog(r)
	create(t, r, v)
	if !strings.Contains(log.String(), "files=2") || len(objectsUnder(at, damages)) > 0 {
		t.Errorf("the next backup logged %q and left records %v", log, objectsUnder(at, damages))
	}
	wantRestored(t, r, v, create(t, r, v))
}

// A volume that has the same data must not deduplicate against a piece known to be corrupt.
func TestDamageRecordAppliesToAllVolumes(t *testing.T) {
	t.Parallel()
	at, v, twin := new(placetest.Memory), newVolume("db", 1), newVolume("twin", 1)
	r := open(t, at, nil)
	corrupt(t, at, pieceOf(t, r, rewrite(t, r, v), 0))
	_, err := r.Verify(t.Context(), new(Work))
	check(t, err)
	rewrite(t, r, twin)
	wantIntact(t, r, v, twin)
}

func TestReadOnlyAccess(t *testing.T) {
	t.Parallel()
	at, v := new(placetest.Memory), newVolume("db", 1)
	r := open(t, at, nil)
	log := captureLog(r)
	old, latest := rewrite(t, r, v), rewrite(t, r, v)
	corrupt(t, at, pieceOf(t, r, old, 0))
	at.On = readOnly
	found, err := r.Verify(t.Context(), new(Work))
	if err != nil || !slices.Equal(found.Touched, []string{old.String()}) || !strings.Contains(log.String(), "cannot record the damage") {
		t.Errorf("Verify = %+v, %v; log: %s", found, err, log)
	}
	pin, err := r.Pin(t.Context(), latest, "holder")
	check(t, err)
	wantRestored(t, r, v, latest)
	pin.Release(t.Context())
}

// Verify and a restore without a pin can overlap with Prune. Neither may report that as damage.
func TestPrunedBackupIsNotDamage(t *testing.T) {
	t.Parallel()
	at, v := new(placetest.Memory), newVolume("db", 1)
	r, reader := open(t, at, nil), open(t, at, nil)
	old := rewrite(t, r, v)
	rewrite(t, r, v)
	prune := sync.OnceFunc(func() {
		if _, err := r.Prune(t.Context(), keepLast(1)); err != nil {
			t.Error(err)
		}
	})
	reader.backend = hooked{at, func(name string) {
		if slices.Contains(shards, name) {
			prune()
		}
	}}
	if found, err := reader.Verify(t.Context(), new(Work)); err != nil || found.Damaged > 0 {
		t.Errorf("Verify = %+v, %v", found, err)
	}
	if err := r.Restore(t.Context(), old, &target{size: v.size, blocks: make(map[int][]byte)}, new(Work)); !errors.Is(err, ErrDeleted) {
		t.Errorf("Restore: got %v, want ErrDeleted", err)
	}
	if records := objectsUnder(at, damages); len(records) > 0 {
		t.Errorf("damage was recorded: %v", records)
	}
}
