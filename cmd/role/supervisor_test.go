package role

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/internal/sleep"
)

func TestDriveThatRebuildsItsDatabaseIsStarting(t *testing.T) {
	for cause, want := range map[error]inventory.State{store.ErrReopen: inventory.Starting, chunk.ErrDamaged: inventory.Failed} {
		s := newSupervisor(slog.New(slog.DiscardHandler), "chunkserver", "dir", nil)
		retry := s.failed(fmt.Errorf("stopped: %w", cause), &sleep.Backoff{Min: minRestartPause, Max: maxRestartPause})
		if got := s.current().State; got != want || retry == nil {
			t.Errorf("after %q, the drive is %s, want %s and a retry", cause, got, want)
		}
	}
}

// If a role fails just when the node stops, the stop fails only if that role was serving.
func TestOnlyServingRoleFailsAStop(t *testing.T) {
	broken := errors.New("broken")
	for serves, want := range map[bool]error{true: broken, false: nil} {
		ctx, stop := context.WithCancel(t.Context())
		s := newSupervisor(slog.New(slog.DiscardHandler), "chunkserver", "dir", func(_ context.Context, a attempt) error {
			if serves {
				a.ready()
			}
			stop()
			return broken
		})
		if got := s.supervise(ctx); got != want {
			t.Errorf("the role was serving: %t; got %v, want %v", serves, got, want)
		}
		stop()
	}
}
