package backup

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

var partsJob = Job{Cluster: "00000000-0000-0000-0000-00000000000a", Name: "j"}

const contentInParts = "0123456789" // three parts of up to four bytes

// putInParts stores a copy that is a number of days old.
func putInParts(t *testing.T, r *Repository, j Job, days int) (Metadata, error) {
	at := time.Now().AddDate(0, 0, -days)
	m := Metadata{Cluster: j.Cluster, Time: at, writer: r.writer(j.Name), inParts: true}
	return m, r.putParts(t.Context(), m, []byte(contentInParts), 4)
}

// intactCopies checks that each listed copy is whole, and returns their number and that of all objects.
func intactCopies(t *testing.T, r *Repository) (copies, objects int) {
	t.Helper()
	all, err := r.ListMetadata(t.Context())
	check(t, err)
	for _, m := range all {
		content, err := r.GetMetadata(t.Context(), m)
		if err != nil || string(content) != contentInParts {
			t.Errorf("%s is listed, but has %q (%v)", m.object(), content, err)
		}
	}

	found, err := r.backend.List(t.Context(), metadata)
	check(t, err)
	return len(all), len(found)
}

// Version 0.12.0 has stored contentInParts in this repository.
func TestReleasedMetadataInParts(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	check(t, os.CopyFS(dir, os.DirFS("testdata/v0.12.0/parts")))

	if copies, objects := intactCopies(t, openDir(t, dir, nil)); copies != 1 || objects != 4 {
		t.Errorf("%d copies in %d objects, want 1 in 4", copies, objects)
	}
}

// TestMetadataInPartsIsKilledAtEachStep interrupts a run that saves a copy and prunes an older one.
func TestMetadataInPartsIsKilledAtEachStep(t *testing.T) {
	t.Parallel()
	killed := errors.New("killed")
	for steps := 0; ; steps++ {
		memory := new(placetest.Memory)
		r := open(t, memory, nil)
		_, err := putInParts(t, r, partsJob, 3)
		check(t, err)

		left := steps
		memory.On = func(_, _ string, done func()) error {
			if left--; left < 0 {
				return killed
			}
			done()
			return nil
		}
		if _, err = putInParts(t, r, partsJob, 2); err == nil {
			err = r.pruneMetadata(t.Context(), partsJob, keepLast(1))
		}
		memory.On = nil
		if copies, _ := intactCopies(t, r); copies == 0 {
			t.Fatalf("no copy is left after %d steps", steps)
		}

		_, next := putInParts(t, r, partsJob, 0)
		check(t, errors.Join(next, r.pruneMetadata(t.Context(), partsJob, keepLast(1))))
		if copies, objects := intactCopies(t, r); copies != 1 || objects != 4 {
			t.Fatalf("after %d steps, the next run leaves %d copies in %d objects, want 1 in 4", steps, copies, objects)
		}
		if err == nil {
			return
		}
	}
}

func TestOnlyOrphanedPartsArePruned(t *testing.T) {
	t.Parallel()
	r := open(t, new(placetest.Memory), nil)
	put := func(j Job, days int) Metadata {
		m, err := putInParts(t, r, j, days)
		check(t, err)
		return m
	}

	unlisted := put(partsJob, 5)
	foreign := put(Job{Cluster: partsJob.Cluster, Name: "other"}, 4)
	inProgress := put(partsJob, 0)
	put(partsJob, 0)
	for _, m := range []Metadata{foreign, inProgress} {
		check(t, r.backend.Delete(t.Context(), m.object()))
	}

	_, before := intactCopies(t, r)
	check(t, omitting(r, unlisted.object()).pruneMetadata(t.Context(), partsJob, keepLast(9)))
	if _, after := intactCopies(t, r); after != before {
		t.Errorf("%d of %d objects are left", after, before)
	}
}

func TestWrongPartIsDamage(t *testing.T) {
	t.Parallel()
	for name, harm := range map[string]func(*Repository, Metadata) error{
		"missing":  func(r *Repository, m Metadata) error { return r.backend.Delete(t.Context(), m.part(1)) },
		"replaced": func(r *Repository, m Metadata) error { return r.put(t.Context(), m.part(1), []byte("abcd")) },
	} {
		r := open(t, new(placetest.Memory), nil)
		m, err := putInParts(t, r, partsJob, 1)
		check(t, errors.Join(err, harm(r, m)))

		if content, err := r.GetMetadata(t.Context(), m); !errors.Is(err, ErrDamaged) {
			t.Errorf("a %s part yields %q and %v, want ErrDamaged", name, content, err)
		}
	}
}

func TestOnlyLargeMetadataIsStoredInParts(t *testing.T) {
	t.Parallel()
	for size, want := range map[int][]string{100: {""}, maxMetadata + 1: {".index", ".part0", ".part1"}} {
		r, content := open(t, new(placetest.Memory), nil), make([]byte, size)
		rand.NewChaCha8([32]byte{1}).Read(content)
		check(t, r.PutMetadata(t.Context(), partsJob, time.Now(), content))

		all, err := r.ListMetadata(t.Context())
		check(t, err)
		got, err := r.GetMetadata(t.Context(), all[0])
		if err != nil || !bytes.Equal(got, content) || all[0].Size < int64(size) {
			t.Errorf("a copy of %d bytes is listed with %d, and returns %d (%v)", size, all[0].Size, len(got), err)
		}

		found, err := r.backend.List(t.Context(), path.Join(metadata, partsJob.Cluster))
		check(t, err)
		var suffixes []string
		for _, o := range found {
			suffixes = append(suffixes, strings.TrimPrefix(o.Name, all[0].stem()))
		}
		slices.Sort(suffixes)
		if !slices.Equal(suffixes, want) {
			t.Errorf("a copy of %d bytes has the objects %q, want %q", size, suffixes, want)
		}
	}
}

func TestFailedCopyLeavesNoParts(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		refused string // the suffix of the object that does not fit
		left    int
	}{{partInfix + "2", 0}, {indexSuffix, 3}} {
		memory := new(placetest.Memory)
		r := open(t, memory, nil)
		full := errors.New("full")
		memory.On = func(operation, name string, done func()) error {
			if strings.EqualFold(operation, "put") && strings.HasSuffix(name, c.refused) {
				return full
			}
			done()
			return nil
		}

		if _, err := putInParts(t, r, partsJob, 2); !errors.Is(err, full) {
			t.Fatalf("without room for %s: %v", c.refused, err)
		}
		if _, objects := intactCopies(t, r); objects != c.left {
			t.Errorf("without room for %s, %d objects are left, want %d", c.refused, objects, c.left)
		}

		check(t, r.pruneMetadata(t.Context(), partsJob, keepLast(1)))
		if _, objects := intactCopies(t, r); objects != 0 {
			t.Errorf("without a later copy, a prune leaves %d old parts", objects)
		}
	}
}
