package role

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/internal/backoff"
	"github.com/localsnap/localsnap/internal/inventory"
)

func TestDriveThatRebuildsItsDatabaseIsStarting(t *testing.T) {
	for cause, want := range map[error]inventory.State{store.ErrReopen: inventory.Starting, chunk.ErrDamaged: inventory.Failed} {
		s := newSupervisor(slog.New(slog.DiscardHandler), "chunkserver", "dir", nil)
		retry := s.failed(fmt.Errorf("stopped: %w", cause), &backoff.Delays{Min: minRestartPause, Max: maxRestartPause})
		if got := s.current().State; got != want || retry == nil {
			t.Errorf("after %q, the drive is %s, want %s and a retry", cause, got, want)
		}
	}
}
