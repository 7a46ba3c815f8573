package fusedriver

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// await runs awaitVolume in virtual time, and calls event after a delay. It returns how much later the wait has ended.
func await(t *testing.T, delay time.Duration, event func(dir string, helpers *os.File) error) (lag time.Duration, result error) {
	dir := t.TempDir()
	alive, helpers, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer alive.Close()
	defer helpers.Close()

	synctest.Test(t, func(t *testing.T) {
		due := time.Now().Add(delay)
		time.AfterFunc(delay, func() {
			if err := event(dir, helpers); err != nil {
				t.Error(err)
			}
		})
		result = awaitVolume(t.Context(), dir, alive)
		lag = time.Since(due)
	})
	return lag, result
}

func TestQuickStartIsNoticedQuickly(t *testing.T) {
	const delay = 9 * time.Millisecond
	lag, err := await(t, delay, func(dir string, _ *os.File) error { return os.WriteFile(dir+"/volume", nil, 0o600) })
	if err != nil || lag > delay/4 {
		t.Errorf("the wait has ended %v late: %v", lag, err)
	}
}

func TestExitOfTheHelpersEndsTheWait(t *testing.T) {
	lag, err := await(t, time.Second, func(_ string, helpers *os.File) error { return helpers.Close() })
	if err == nil || !strings.Contains(err.Error(), "exited during startup") || lag > fusePoll {
		t.Errorf("the wait has ended %v late: %v", lag, err)
	}
}

func TestSilentHelpersTimeOut(t *testing.T) {
	_, err := await(t, 0, func(string, *os.File) error { return nil })
	if !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
}
