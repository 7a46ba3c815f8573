package fsm

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/internal/phrase"
)

func once(user, key string, c Command) Once {
	return Once{RequestKey: RequestKey{User: user, Key: key}, Command: c}
}

func receiptOf(t *testing.T, f *FSM, c Once) *Receipt {
	t.Helper()
	return ask(t, f, func(s *State) (*Receipt, error) { return s.Receipt(c.RequestKey) })
}

func TestLateCopyChangesNothing(t *testing.T) {
	t.Parallel()
	create := CreateVolume{User: "ann", Path: "/a", Size: gib}
	for name, c := range map[string]struct {
		before []Command
		first  Command
		want   Kind
	}{
		"success":       {[]Command{create}, Delete{User: "ann", Path: "/a"}, 0},
		"nothing to do": {nil, Delete{User: "ann", Path: "/a"}, 0},
		"refusal":       {nil, Rename{User: "ann", Path: "/a", Destination: "/b"}, NotExist},
	} {
		t.Run(name, func(t *testing.T) {
			f, request := open(t), once("ann", "k", c.first)
			log := append([]Command{Upgrade{Format: Format}}, c.before...)
			first := applyAll(f, append(log, request, create)...)[len(log)] // one transaction creates and uses the bucket
			if kind(t, first.Err) != c.want {
				t.Fatalf("the first copy: %v", first.Err)
			}

			other := copyOfState(t, f)
			for _, server := range []*FSM{f, other} {
				if _, err := apply(t, server, request); kind(t, err) != Exists { // apply checks that nothing has changed
					t.Errorf("the late copy: %v", err)
				}
			}
			refusal := receiptOf(t, other, request).Refusal
			if fmt.Sprint(refusal) != fmt.Sprint(first.Err) {
				t.Errorf("the receipt has the refusal %v, want %v", refusal, first.Err)
			}
		})
	}
}

// copyOfState returns the state of a server that has received a Raft snapshot of f.
func copyOfState(t *testing.T, f *FSM) *FSM {
	var snapshot bytes.Buffer
	_, err := f.WriteTo(&snapshot)
	must(err)
	other := open(t)
	must(other.Restore(&snapshot, nil))
	return other
}

func TestStaleLeavesNoReceipt(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: gib})
	do(t, f, Attach{Path: "/a", Gateway: "g", Session: id(9)})

	request := once("ann", "k", CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(1)})
	if _, err := apply(t, f, request); kind(t, err) != Stale { // apply checks that nothing has changed
		t.Errorf("a snapshot without the writer's token: %v", err)
	}
}

// The leader binds a waiting deletion to its volume. If another volume takes the path, the client sees a success.
func TestReceiptOfBoundCommand(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: gib})
	bound := Delete{User: "ann", Path: "/a", Volume: volume(t, f, "/a").ID + 1}

	byPath, byID := once("ann", "path", Delete{User: "ann", Path: "/a"}), once("ann", "id", bound)
	applyAll(f, byPath.With(bound), byID.With(bound))
	if refusal := receiptOf(t, f, byPath).Refusal; refusal != nil {
		t.Errorf("the deletion by path was refused: %v", refusal)
	}
	if receiptOf(t, f, byID).Refusal == nil {
		t.Error("the deletion by ID has succeeded")
	}
}

func TestReceiptsExpireAfterAnHour(t *testing.T) {
	t.Parallel()
	f, request := open(t), once("ann", "k", CreateDir{User: "ann", Path: "/d"})
	request.Clock = 500

	do(t, f, Upgrade{Format: Format}, request, Tick{Clock: request.Clock + receiptLife - 1})
	if receiptOf(t, f, request) == nil {
		t.Error("the receipt has expired early")
	}
	do(t, f, Tick{Clock: request.Clock + receiptLife})
	if receiptOf(t, f, request) != nil {
		t.Error("the receipt has not expired")
	}
}

func TestEvictionSparesQuietUsers(t *testing.T) {
	t.Parallel()
	trial := NewTrial()
	_, err := trial.Apply(Upgrade{Format: Format})
	must(err)
	s, large := trial.State(), []byte(strings.Repeat(" ", 99<<10)) // weighs 100
	store := func(user string, from, until uint64) {
		for clock := from; clock < until; clock++ {
			s.storeReceipt(RequestKey{User: user, Key: fmt.Sprint(clock)}, clock, large)
			if total := s.meta(clientReceipts.metaWeight); total > maxReceipts {
				t.Fatalf("the receipts weigh %d", total)
			}
		}
	}

	store("quiet", 0, 100)
	store("first", 100, 1000)
	if got := s.ReceiptRetention(); got != time.Hour {
		t.Errorf("the retention at the limit is %v", got)
	}
	store("second", 1000, 2000)

	// The two busy users share what the quiet one leaves: about 450 receipts each.
	want := map[string]bool{"quiet 0": true, "first 540": false, "first 560": true, "second 1540": false, "second 1560": true}
	got := map[string]bool{}
	for name := range want {
		user, key, _ := strings.Cut(name, " ")
		got[name] = s.storedReceipt(RequestKey{User: user, Key: key}) != nil
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("kept receipts (-want +got):\n%s", diff)
	}
	if age := s.ReceiptRetention().Microseconds(); age < 440 || age > 460 {
		t.Errorf("the evicted receipts had the age %d, want about 450", age)
	}

	if diff := cmp.Diff(s.indexReceipts().clocks, s.receipts.clocks); diff != "" {
		t.Errorf("the index (-rebuilt +maintained):\n%s", diff)
	}
	c := checker{State: s}
	c.receiptWeights()
	must(c.result())
}

// Version 0.8.0 must open the file until the upgrade, and it rejects a bucket that it does not know.
func TestFormat11HasNoReceiptBucket(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: 11}, Tick{Clock: 2 * receiptLife})
	if ask(t, copyOfState(t, f), func(s *State) (bool, error) { return s.tx.Bucket([]byte(bucketReceipts)) != nil, nil }) {
		t.Error("the bucket exists")
	}
}

func TestAutomaticKeysHaveTheirOwnLimit(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		format        uint64
		first, flood  string // prefixes of the keys
		wantFirstKept bool
	}{
		"a client's key among automatic ones":   {14, "", phrase.AutomaticKeyPrefix, true},
		"an automatic key among a client's":     {14, phrase.AutomaticKeyPrefix, "", true},
		"an automatic key among automatic ones": {14, phrase.AutomaticKeyPrefix, phrase.AutomaticKeyPrefix, false},
		"format 13 has one limit":               {13, "", phrase.AutomaticKeyPrefix, false},
	} {
		t.Run(name, func(t *testing.T) {
			trial := NewTrial()
			_, err := trial.Apply(Upgrade{Format: c.format})
			must(err)
			s, large := trial.State(), []byte(strings.Repeat(" ", 99<<10)) // weighs 100

			first := RequestKey{User: "ann", Key: c.first + "first"}
			s.storeReceipt(first, 0, large)
			for clock := range uint64(1100) {
				s.storeReceipt(RequestKey{User: "ann", Key: fmt.Sprint(c.flood, clock)}, clock+1, large)
			}

			if kept := s.storedReceipt(first) != nil; kept != c.wantFirstKept {
				t.Errorf("the first receipt is kept: %v", kept)
			}
			clientsLostNone := c.format == 14 && c.flood != ""
			if retention := s.ReceiptRetention(); clientsLostNone != (retention == time.Hour) {
				t.Errorf("the retention of the clients' keys is %v", retention)
			}
		})
	}
}

func TestLifeOfAutomaticReceipts(t *testing.T) {
	t.Parallel()
	f := open(t)
	older := once("ann", phrase.AutomaticKeyPrefix+"1", CreateDir{User: "ann", Path: "/d"})
	newer := once("ann", phrase.AutomaticKeyPrefix+"2", CreateDir{User: "ann", Path: "/e"})
	do(t, f, Upgrade{Format: 13}, older, Upgrade{Format: Format}, newer)

	other := copyOfState(t, f)
	for _, request := range []Once{older, newer} {
		if _, err := apply(t, other, request); kind(t, err) != Exists {
			t.Errorf("the late copy of %s: %v", request.Key, err)
		}
	}

	must(CheckBackup(bytes.NewReader(compactBackup(f)), func(s *State) error {
		if weight := s.meta(automaticReceipts.metaWeight); weight != 0 {
			t.Errorf("the receipts of a backup weigh %d", weight)
		}
		return nil
	}))

	do(t, f, Tick{Clock: 2 * receiptLife})
	if receiptOf(t, f, older) != nil || receiptOf(t, f, newer) != nil {
		t.Error("a receipt has not expired")
	}
}

func TestReceiptOfASaveDoesNotGrowWithFailedDrafts(t *testing.T) {
	s := newJobScene(t)
	for range 60 {
		s.save(newDraft())
		s.fail(newDraft())
	}

	begin := newDraft()
	save := once("ann", "k", SaveDraft{User: "ann", Draft: begin.UUID})
	if image := s.do(begin, save).([]Snapshot)[0]; len(image.Lineage) < 60 {
		t.Fatalf("the image sees %v", image.Lineage)
	}
	if size := len(s.State().storedReceipt(save.RequestKey)); size > 400 {
		t.Errorf("the receipt has %d bytes", size)
	}
}
