package role

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// checkConversions returns an error if one of the directories is too full for its conversion to the
// newest format. A process must call it before it starts any role: a converted directory would keep the
// previous version from starting, which may be the only way to free space.
//
// Other faults are left to the chunkserver that has them. So is a drive that hangs: for driveWait before
// its format is known, or for startupWait during the check.
func checkConversions(ctx context.Context, chunkservers []*Chunkserver) error {
	chunkservers = withStores(ctx, chunkservers)
	results, progress := make(chan error, len(chunkservers)), make(chan struct{}, 1)
	for _, c := range chunkservers {
		opts := c.Store
		opts.Progress = func() {
			if c.Store.Progress != nil {
				c.Store.Progress()
			}
			select {
			case progress <- struct{}{}:
			default:
			}
		}
		go func() { results <- checkConversion(c.Dir, opts) }() // ends when the drive replies
	}
	var refusals []error
	for len(refusals) < len(chunkservers) {
		select {
		case err := <-results:
			refusals = append(refusals, err)
		case <-progress:
		case <-time.After(startupWait):
			return errors.Join(refusals...)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return errors.Join(refusals...)
}

// withStores returns the chunkservers that reply within driveWait, and have a store.
func withStores(ctx context.Context, chunkservers []*Chunkserver) (found []*Chunkserver) {
	ctx, cancel := context.WithTimeout(ctx, driveWait)
	defer cancel()
	replies := make(chan *Chunkserver, len(chunkservers))
	for _, c := range chunkservers {
		go func() { // ends when the drive replies
			if id, _, _ := store.Identify(vfs.Dir(c.Dir)); id == "" {
				c = nil
			}
			replies <- c
		}()
	}
	for range chunkservers {
		select {
		case c := <-replies:
			if c != nil {
				found = append(found, c)
			}
		case <-ctx.Done():
			return found
		}
	}
	return found
}

func checkConversion(dir string, opts store.Options) error {
	if err := store.CheckConversion(dir, opts); errors.Is(err, store.ErrNoSpace) {
		return fmt.Errorf("directory %s is too full for this version, so no role was started: %w", dir, err)
	}
	return nil
}
