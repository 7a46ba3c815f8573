package bolt

import (
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A child process shares its parent's locks until it has executed its program. A reader that only
// closed its file would leave its lock behind for that time.
func TestReadersUnlockWhileChildrenStart(t *testing.T) {
	tier.Full(t)
	readers := map[string]func(path string) error{
		"Check": Check,
		"Open": func(path string) error {
			db, err := Open(path, 0o600, &bbolt.Options{ReadOnly: true})
			if err != nil {
				return err
			}
			return db.Close()
		},
	}
	for name, read := range readers {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "db")
			must(t, openStored(t, path).Close())
			done := make(chan struct{})
			var starter sync.WaitGroup
			t.Cleanup(starter.Wait)
			starter.Go(func() {
				defer close(done)
				for range 300 {
					if err := exec.CommandContext(t.Context(), "true").Run(); err != nil {
						if t.Context().Err() == nil {
							t.Error(err)
						}
						return
					}
				}
			})
			for {
				must(t, read(path))
				db, err := Open(path, 0o600, &bbolt.Options{Timeout: time.Nanosecond})
				must(t, err)
				must(t, db.Close())
				select {
				case <-done:
					return
				default:
				}
			}
		})
	}
}
