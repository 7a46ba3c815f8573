package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

func wantFormat(t *testing.T, at place.Backend, format string) {
	t.Helper()
	text, err := at.Get(t.Context(), marker)
	if err != nil || !bytes.HasPrefix(text, []byte(format)) {
		t.Fatalf("the marker is %q, %v; want %q", text, err, format)
	}
}

// unacknowledged is a backend that stores objects, but reports a failure.
type unacknowledged struct{ place.Backend }

func (b unacknowledged) Put(ctx context.Context, name string, data []byte) error {
	return errors.Join(b.Backend.Put(ctx, name, data), errors.New("killed"))
}

// A repository of format 1 keeps that format, and takes no exact size, until it is upgraded.
func TestUpgrade(t *testing.T) {
	t.Parallel()
	ctx, at := t.Context(), new(placetest.Memory)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(at.Put(ctx, marker, []byte(format1+uuid.NewString()+"\n")))
	whole, exact := newVolume("whole", 1), newVolume("exact", 1)
	exact.size = 132 * blockSize
	exact.write(130, 2)
	create(t, open(t, at, nil), whole)
	must(at.Delete(ctx, marker))
	r := open(t, at, nil)
	b := exact.snapshot()
	if _, err := r.Create(ctx, b, exact.source(b), new(Work)); !errors.Is(err, errOldFormat) {
		t.Fatalf("before the upgrade: %v", err)
	}
	wantFormat(t, at, format1)

	if _, err := open(t, unacknowledged{at}, nil).Upgrade(ctx); err == nil {
		t.Fatal("the failure is not reported")
	}
	upgraded := open(t, at, nil)
	changed, err := upgraded.Upgrade(ctx)
	if changed || err != nil || upgraded.ID() != r.ID() {
		t.Fatalf("the repeated upgrade: %v, %v, ID %s; want no change to %s", changed, err, upgraded.ID(), r.ID())
	}
	made := create(t, upgraded, exact)
	wantRestored(t, upgraded, exact, made)
	must(at.Delete(ctx, marker))
	open(t, at, nil)
	wantFormat(t, at, format2)

	text, err := formatManifest(made)
	header, _, _ := bytes.Cut(text, []byte("\n"))
	if err != nil || json.Valid(header) {
		t.Errorf("an older program can parse the manifest %q, %v", header, err)
	}
}

// A rollback can shrink a volume to the middle of a region. The blocks beyond that must neither be
// restored nor return when it grows again.
func TestShrinkWithinRegion(t *testing.T) {
	t.Parallel()
	r, v := open(t, new(placetest.Memory), nil), newVolume("db", 1)
	v.write(90, 20)
	large := create(t, r, v)
	v.size = 100 * blockSize
	maps.DeleteFunc(v.now, func(at int, _ uint32) bool { return at >= 100 })
	small := create(t, r, v)
	wantRestored(t, r, v, small)

	to := newFollower(v.size)
	if err := r.Update(t.Context(), &large, small, to, v.size, new(Work)); err != nil || to.touched[100] {
		t.Errorf("the update from a larger base touches the blocks %v: %v", slices.Sorted(maps.Keys(to.touched)), err)
	}
	v.size = regionSize
	wantRestored(t, r, v, create(t, r, v))
}
