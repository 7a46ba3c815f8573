package vfstest

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// A drive that forgets loses flushed writes since a moment, and none before it.
func TestForget(t *testing.T) {
	const pages = 64
	for name, test := range map[string]struct {
		forget func(*Disk, *rand.Rand, *Moment)
		names  []string
		values []byte // of the pages afterward
	}{
		"in order":     {(*Disk).ForgetAll, []string{"old"}, []byte{1}},
		"out of order": {func(d *Disk, rng *rand.Rand, m *Moment) { d.ForgetSome(rng, m, 0.5) }, []string{"new"}, []byte{1, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			d := NewDisk()
			file := mustCreate(t, d, "old")
			fill := func(value byte) {
				must(t, file.WriteThrough(bytes.Repeat([]byte{value}, pages*chunk.BlockSize), 0))
				must(t, d.SyncDir("."))
			}
			fill(1)
			moment := d.Now()
			must(t, d.Rename("old", "new"))
			fill(2)

			test.forget(d, testseed.Rand(t, 0), moment)
			if names := d.Names("."); !slices.Equal(names, test.names) {
				t.Fatalf("files %v, want %v", names, test.names)
			}
			content := d.Peek(test.names[0], 0, pages*chunk.BlockSize)
			slices.Sort(content)
			if values := slices.Compact(content); !bytes.Equal(values, test.values) {
				t.Errorf("the file has the values %v, want %v", values, test.values)
			}
		})
	}
}
