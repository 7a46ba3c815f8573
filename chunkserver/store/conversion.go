package store

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
)

// Conversion is the progress of the conversion to format 7.
type Conversion struct {
	Active bool    // layer files of an older format are left
	Done   float64 // completed fraction, from 0 to 1
}

// conversion is the state of the goroutine that moves the layer files.
type conversion struct {
	requests chan chan error // from Convert
	complete chan struct{}   // closed when no layer file is left

	mu   sync.Mutex
	done float64
}

// conversionPause is the delay before an incomplete move is tried again.
const conversionPause = time.Minute

// Conversion returns the progress of the conversion that [Open] has begun.
func (s *Store) Conversion() Conversion {
	c := &s.conversion
	select {
	case <-c.complete:
		return Conversion{Done: 1}
	default:
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return Conversion{Active: true, Done: c.done}
}

func (c *conversion) report(done float64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.done = done
}

// Convert waits until the blocks of an older format are moved, and retries at once if an earlier
// attempt has failed. It returns the error of that attempt. If ctx ends first, the conversion continues.
func (s *Store) Convert(ctx context.Context) error {
	result := make(chan error, 1)
	for requests := s.conversion.requests; ; requests = nil {
		select {
		case requests <- result:
		case err := <-result:
			return err
		case <-s.conversion.complete:
			return s.Err()
		case <-s.stop:
			return stopped(errClosed)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// resumeConversion finds out whether layer files are left.
func (s *Store) resumeConversion() error {
	names, err := s.fs.List(".")
	if err == nil && !slices.Contains(names, files.Dir) && !slices.Contains(names, layout.MetaFile) {
		close(s.conversion.complete)
	}
	return err
}

// runConversion moves the layer files, and retries until none is left or the store stops.
func (s *Store) runConversion() {
	ctx, c := s.untilClosed(), &s.conversion
	for result := make(chan error, 1); ; {
		err := s.moveLayerFiles(ctx)
		if err == nil {
			close(c.complete)
			return
		}
		result <- err
		if ctx.Err() == nil {
			s.log.Warn("conversion to format 7 is incomplete and will be retried", "err", err)
		}
		select {
		case <-ctx.Done():
			return
		case result = <-c.requests:
		case <-time.After(conversionPause):
			result = make(chan error, 1)
		}
	}
}
