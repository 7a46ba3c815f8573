package fsm

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/phrase"
)

// anHourLater drops the receipts of a new cluster.
var anHourLater = Tick{Clock: receiptLife + 1000}

// born returns a request with the birth that a server would learn from f now.
func born(t *testing.T, f *FSM, user, key string, c Command) Once {
	t.Helper()
	request := once(user, key, c)
	request.Birth = ask(t, f, func(s *State) (uint64, error) { return s.nextReceiptNumber(), nil })
	return request
}

func TestCopyThatOutlivesItsReceiptIsRefused(t *testing.T) {
	t.Parallel()
	create := CreateVolume{User: "ann", Path: "/a", Size: gib}
	for _, key := range []string{"k", phrase.AutomaticKeyPrefix + "k"} {
		f := open(t)
		do(t, f, Upgrade{Format: Format}, create)
		deletion := born(t, f, "ann", key, Delete{User: "ann", Path: "/a"})
		do(t, f, deletion, create, anHourLater)

		for _, server := range []*FSM{f, copyOfState(t, f)} {
			if _, err := apply(t, server, deletion); kind(t, err) != Outdated { // apply checks that nothing has changed
				t.Errorf("the late copy with the key %s: %v", key, err)
			}
		}
		if receiptOf(t, f, deletion) != nil {
			t.Error("the refusal is recorded")
		}
	}
}

func TestWhichRequestsAreOutdated(t *testing.T) {
	t.Parallel()
	const automatic = phrase.AutomaticKeyPrefix + "k"
	f, nothing := open(t), Delete{User: "ann", Path: "/none"}
	do(t, f, Upgrade{Format: Format})
	old := born(t, f, "ann", "dropped", nothing)
	kept := born(t, f, "ann", "kept", nothing)
	kept.Clock = anHourLater.Clock
	do(t, f, old, kept, anHourLater)

	for name, c := range map[string]struct {
		user, key string
		birth     uint64
		want      Kind
	}{
		"as old as the dropped receipt": {"ann", "k", old.Birth, Outdated},
		"younger":                       {"ann", "k", old.Birth + 1, 0},
		"with a receipt":                {"ann", "kept", old.Birth, Exists},
		"without a birth":               {"ann", "k", 0, 0},
		"another user":                  {"bob", "k", old.Birth, 0},
		"another kind of key":           {"ann", automatic, old.Birth, 0},
	} {
		request := once(c.user, c.key, nothing)
		request.Birth = c.birth
		if _, err := apply(t, copyOfState(t, f), request); kind(t, err) != c.want {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// The leader cuts a writer only if InTheWay names it.
func TestOutdatedSnapshotNeedsNoCut(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: gib}, Attach{Path: "/a", Gateway: "g", Session: id(9)})
	snapshot := born(t, f, "ann", "k", CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(1)})
	needsCut := func() bool {
		return ask(t, f, func(s *State) (bool, error) {
			_, inTheWay := s.InTheWay(volume(t, f, "/a").ID, snapshot)
			return inTheWay, nil
		})
	}
	if !needsCut() {
		t.Fatal("a new snapshot needs no cut")
	}

	do(t, f, once("ann", "other", Delete{User: "ann", Path: "/none"}), anHourLater)
	if needsCut() {
		t.Error("an outdated snapshot needs a cut")
	}
}

// A server learns a birth only a few times a second. No eviction may overtake it, however the users share the limit.
func TestEvictionsRefuseNoRecentBirth(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const weight = 50
	padding := strings.Repeat(" ", (weight-1)<<10)
	for _, users := range []int{1, 10, maxReceipts / weight, 1 << 30} {
		trial := NewTrial()
		_, err := trial.Apply(Upgrade{Format: Format})
		must(err)
		s := trial.State()

		for i := range 2 * maxReceipts / weight {
			key := RequestKey{User: fmt.Sprint(i % users), Key: fmt.Sprint(i)}
			s.storeReceipt(key, uint64(i), joinReceipt(Receipt{Undo: &padding}.encode(s.nextReceiptNumber(), 0, Format), ""))

			next, dropped := s.ReceiptNumbers()
			if dropped != 0 && next-dropped < minReceiptsKept {
				t.Fatalf("with %d users, receipt %d is dropped before receipt %d exists", users, dropped, next)
			}
			if total := s.meta(clientReceipts.metaWeight); total > maxReceipts {
				t.Fatalf("with %d users, the receipts weigh %d", users, total)
			}
		}
		if _, dropped := s.ReceiptNumbers(); dropped == 0 {
			t.Errorf("with %d users, no dropped receipt is recorded", users)
		}
	}
}

func TestNewRequestsPassAfterARestore(t *testing.T) {
	t.Parallel()
	f, nothing := open(t), Delete{User: "ann", Path: "/none"}
	do(t, f, Upgrade{Format: Format})
	do(t, f, born(t, f, "ann", "dropped", nothing), anHourLater)
	do(t, f, born(t, f, "ann", "kept", nothing))

	var backup bytes.Buffer
	must(f.CompactBackupContext(t.Context(), &backup))
	must(CheckBackup(&backup, func(s *State) error {
		request := once("ann", "new", nothing)
		request.Birth, _ = s.ReceiptNumbers()
		if err := s.CheckKey(request); err != nil || request.Birth == 0 {
			t.Errorf("a request with the birth %d: %v", request.Birth, err)
		}
		return nil
	}))
}

func TestFormat14HasNoBirths(t *testing.T) {
	t.Parallel()
	f, request := open(t), once("ann", "old", Delete{User: "ann", Path: "/none"})
	do(t, f, Upgrade{Format: birthFormat - 1}, request)
	if birth := born(t, f, "ann", "k", request.Command).Birth; birth != 0 {
		t.Errorf("a server learns the birth %d", birth)
	}

	request.Birth = 1
	if admitted, err := admitted(f, request); err != nil || admitted.(Once).Birth != 0 {
		t.Errorf("older servers get %+v, %v", admitted, err)
	}

	// The receipts of the older format have no number, so their end refuses no request.
	do(t, f, Upgrade{Format: Format})
	request = born(t, f, "ann", "new", request.Command)
	do(t, f, anHourLater, request)
}
