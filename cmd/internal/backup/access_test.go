package backup

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// Credentials that cannot delete leave every lock behind. Neither recent nor expired ones may delay a later run.
func TestBackupsWithoutTheRightToDelete(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		at := new(placetest.Memory)
		v := spread("db", 1)
		check(t, open(t, at, nil).CheckDelete(t.Context()))
		lockReads := 0
		at.On = func(operation, name string, _ func()) error {
			if operation == "get" && strings.HasPrefix(name, locks) {
				lockReads++
			}
			if operation == "delete" {
				return place.ErrDenied
			}
			return nil
		}
		for _, pause := range []time.Duration{time.Second, time.Second, time.Hour, time.Hour, time.Hour} {
			time.Sleep(pause)
			r, began := open(t, at, nil), time.Now()
			lockReads = 0
			wantRestored(t, r, v, create(t, r, v))
			if pause > lockTime && lockReads > 1 {
				t.Errorf("a backup has read %d expired locks", lockReads)
			}
			if _, err := r.Prune(t.Context(), nil); !errors.Is(err, place.ErrDenied) {
				t.Errorf("Prune returned %v", err)
			}
			if err := r.CheckDelete(t.Context()); !errors.Is(err, place.ErrDenied) {
				t.Errorf("CheckDelete returned %v", err)
			}
			if waited := time.Since(began); waited > 0 {
				t.Errorf("the run has waited for %v", waited)
			}
		}
	})
}

// Each first backup takes the lock of the ledger's index, and leaves it behind if the deletion fails.
func TestReleasedLocksCostNothing(t *testing.T) {
	t.Parallel()
	for _, refusal := range []error{place.ErrDenied, errors.New("connection reset")} {
		synctest.Test(t, func(t *testing.T) {
			const volumes = 30
			requests, refused := make(map[string]int), make(map[string]bool)
			at := &placetest.Memory{On: func(operation, name string, _ func()) error {
				if !strings.HasPrefix(name, locks) {
					return nil
				}
				requests[operation]++
				if operation == "delete" && (refusal == place.ErrDenied || !refused[name]) {
					refused[name] = true
					return refusal
				}
				return nil
			}}

			check(t, Init(t.Context(), at, nil))
			began := time.Now()
			for i := range volumes {
				r, err := Open(t.Context(), at, nil, patience, slog.New(slog.DiscardHandler))
				check(t, err)
				create(t, r, newVolume(fmt.Sprint("v", i), 1))
			}
			if requests["get"] > 0 || requests["delete"] > 3*volumes || time.Since(began) > 0 {
				t.Errorf("%v: the backups waited for %v, and sent these requests for locks: %v", refusal, time.Since(began), requests)
			}
		})
	}
}
