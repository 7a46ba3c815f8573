package vfs

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// An open is retried, up to a timeout, only if file descriptors ran out.
func TestPatience(t *testing.T) {
	errOther := errors.New("something else")
	synctest.Test(t, func(t *testing.T) {
		began, shed := time.Now(), 0
		p := Patience{slog.New(slog.DiscardHandler), func() { shed++ }}
		after := func(wait time.Duration, before, then error) error {
			began = time.Now()
			_, err := Patiently(p, func() (int, error) {
				if time.Since(began) < wait {
					return 0, before
				}
				return 0, then
			})
			return err
		}
		if err := after(30*time.Second, unix.EMFILE, errOther); err != errOther || time.Since(began) < 30*time.Second || shed == 0 {
			t.Errorf("%v after %v", err, time.Since(began))
		}
		if err := after(time.Hour, unix.ENFILE, nil); err != unix.ENFILE || time.Since(began) > 2*descriptorTimeout {
			t.Errorf("%v after %v", err, time.Since(began))
		}
		if err := after(time.Hour, errOther, nil); err != errOther || time.Since(began) > 0 {
			t.Errorf("%v after %v", err, time.Since(began))
		}
	})
}
