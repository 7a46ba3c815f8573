package fsm

import (
	"fmt"
	"io"
	"testing"
	"time"

	"go.etcd.io/bbolt"
)

// BenchmarkChecksums compares the time and space of format 11 with those of format 10.
func BenchmarkChecksums(b *testing.B) {
	for _, volumes := range []int{1_000, 100_000} {
		for _, format := range []uint64{10, 11} {
			b.Run(fmt.Sprintf("volumes=%d/format=%d", volumes, format), func(b *testing.B) {
				f := open(b)
				applyAll(f, Upgrade{Format: format})
				for range volumes / 100 {
					do100(b, f)
				}
				b.Logf("size: %d KiB", sizeKiB(b, f))
				benchmarkAccess(b, f, volumes)

				if format == 10 {
					began := time.Now()
					applyAll(f, Upgrade{Format: 11})
					b.Logf("upgrade: %v, to %d KiB", time.Since(began), sizeKiB(b, f))
				}
			})
		}
	}
}

func sizeKiB(b *testing.B, f *FSM) int64 {
	size, err := f.WriteTo(io.Discard)
	if err != nil {
		b.Fatal(err)
	}
	return size >> 10
}

func benchmarkAccess(b *testing.B, f *FSM, volumes int) {
	run := func(name string, op func(path string) error) {
		b.Run(name, func(b *testing.B) {
			for i := 0; b.Loop(); i++ {
				if err := op(fmt.Sprint("/", 2+i*7919%volumes)); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
	run("lookup", func(path string) error {
		return f.View(func(s *State) error { _, err := s.Volume(Root, path); return err })
	})
	run("list", func(string) error {
		return f.View(func(s *State) error {
			_, _, err := s.List(Root, "/", Page{Offset: volumes / 2, Limit: 100})
			return err
		})
	})
	run("rename", func(path string) error {
		return applyAll(f, Rename{User: "ann", Path: path, Destination: path + "a"}, Rename{User: "ann", Path: path + "a", Destination: path})[1].Err
	})
	run("digest", func(string) error { _, err := f.Digest(); return err })
	run("verify", func(string) error {
		return f.committed().View(func(tx *bbolt.Tx) error { (&State{tx: tx}).verify(); return nil })
	})
}
