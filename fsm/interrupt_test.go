package fsm

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
)

func TestScanEndsWithItsContext(t *testing.T) {
	f, err := Open(filepath.Join(t.TempDir(), "fsm.db"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	reads := 0
	read := func(times int) error {
		return f.ViewContext(ctx, func(s *State) error {
			for reads = 0; reads < times; reads++ {
				s.Last()
			}
			return nil
		})
	}

	if err := read(10 * accessesPerCheck); !errors.Is(err, context.Canceled) || reads > accessesPerCheck {
		t.Errorf("a scan ended after %d reads with %v, want at most %d reads and context.Canceled", reads, err, accessesPerCheck)
	}
	if err := read(100); err != nil {
		t.Errorf("a short query after the interruption: %v", err)
	}
}
