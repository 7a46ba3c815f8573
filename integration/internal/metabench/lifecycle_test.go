package main

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// forgetful is a control that omits one operation, and reports success.
type forgetful struct {
	control
	omitted string
}

func (f forgetful) unless(name string, do func() error) error {
	if name == f.omitted {
		return nil
	}
	return do()
}

func (f forgetful) create(ctx context.Context, volume string, size uint64) error {
	return f.unless("create", func() error { return f.control.create(ctx, volume, size) })
}

func (f forgetful) snapshot(ctx context.Context, volume string) error {
	return f.unless("snapshot", func() error { return f.control.snapshot(ctx, volume) })
}

func (f forgetful) clone(ctx context.Context, volume, clone string) error {
	return f.unless("clone", func() error { return f.control.clone(ctx, volume, clone) })
}

func (f forgetful) flatten(ctx context.Context, clone string) error {
	return f.unless("flatten", func() error { return f.control.flatten(ctx, clone) })
}

func (f forgetful) rollback(ctx context.Context, volume string) error {
	return f.unless("rollback", func() error { return f.control.rollback(ctx, volume) })
}

func (f forgetful) delete(ctx context.Context, volume string) error {
	return f.unless("delete", func() error { return f.control.delete(ctx, volume) })
}

// witness is a control that records its title when a lifecycle begins.
type witness struct {
	control
	title string
	turns *[]string
}

func (w witness) create(ctx context.Context, volume string, size uint64) error {
	*w.turns = append(*w.turns, w.title)
	return w.control.create(ctx, volume, size)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestLifecycle(t *testing.T) {
	if tier.Short() {
		t.Skip("it starts three nodes")
	}
	binary := filepath.Join(t.TempDir(), "localsnap")
	must(t, integration.Build(binary))
	on, err := newStorage(t.Context(), "", ownDisk) // t.TempDir is too long for the nodes' sockets
	must(t, err)
	defer on.close()

	ours := new(volumeService)
	defer ours.stop()
	must(t, ours.start(t.Context(), on, binary))
	l, err := newLifecycle(on.dir, shape{size: 1 << 30, data: transferSize + 64<<10}, func(context.Context) error { return nil })
	must(t, err)

	t.Run("both interfaces take turns", func(t *testing.T) {
		var turns []string
		both := contest{name: "both", sides: []side{
			{"calls", witness{ours, "calls", &turns}, ours},
			{"commands", witness{volumeCommands{ours}, "commands", &turns}, ours},
		}}

		rows, err := both.run(t.Context(), l, 2)
		must(t, err)

		if want := []string{"calls", "commands", "commands", "calls"}; !slices.Equal(turns, want) {
			t.Errorf("the turns are %q, want %q", turns, want)
		}
		if len(rows) != len(stages) {
			t.Errorf("the rows are %q, want one for each operation", rows)
		}
	})

	for _, stage := range stages {
		t.Run("an omitted "+stage.name+" is noticed", func(t *testing.T) {
			err := l.run(t.Context(), side{"forgetful", forgetful{ours, stage.name}, ours}, make(timings))
			if err == nil || !strings.HasPrefix(err.Error(), stage.name+": check: ") {
				t.Errorf("got %v, want a failed check", err)
			}
		})
	}
}

func TestTimeCells(t *testing.T) {
	got := timeCells([][]float64{{9, 2, 4}, {10, 70, 30}})
	if diff := cmp.Diff([]string{"4.0 (2.0 to 9.0)", "30.0 (10.0 to 70.0)", "7.5"}, got); diff != "" {
		t.Error(diff)
	}
}
