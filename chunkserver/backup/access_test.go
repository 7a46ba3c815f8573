package backup

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/backup/place"
	"github.com/localsnap/localsnap/chunkserver/backup/place/placetest"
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
