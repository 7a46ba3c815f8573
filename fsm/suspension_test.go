package fsm

import (
	"fmt"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// restoreState revives a state as localsnap cluster restore does, confirms its volumes, and ends their placeholders.
func restoreState(t *testing.T, f *FSM, time uint64) {
	t.Helper()
	do(t, f, Revive{Time: time, Chunkservers: 1, Restore: true})

	var verify VerifyVolumes
	var detach []Command
	must(f.View(func(s *State) error {
		for v := range s.Volumes() {
			verify.Records = append(verify.Records, chunk.Liveness{Volume: v.ID})
		}
		for _, a := range s.Attachments() {
			detach = append(detach, Detach{Attachment: a.ID})
		}
		return nil
	}))
	located := rangeOn(1, 0, 1, 1)
	located[0].Epoch = chunk.Epoch(time + 1)
	do(t, f, Reconfigure{Pool: DefaultPool, Copysets: located}, verify)
	do(t, f, detach...)
}

// withRestoredImage returns the state of withImage, changed by some commands, and then restored.
func withRestoredImage(t *testing.T, before ...Command) *FSM {
	f := withImage(t)
	do(t, f, RegisterChunkserver{Store: id(1), Address: "a"},
		CreatePool{Name: DefaultPool, Copysets: rangeOn(1, 0, 1, 1)})
	do(t, f, before...)
	restoreState(t, f, 1<<40)
	return f
}

// expectGuests checks which of some users can clone the newest shared snapshot of /gold.
func expectGuests(t *testing.T, f *FSM, want map[string]bool) {
	t.Helper()
	for user, may := range want {
		n := f.Applied() + 1
		c := Clone{User: user, Path: "/gold", Newest: true, Destination: fmt.Sprint("/clone", n), Lazy: true, UUID: id(1000 + n)}
		if err := f.Apply([]LogEntry{{Index: n, Data: Encode(c, Format)}})[0].Err; (err == nil) != may {
			t.Errorf("the clone of %s returns %v; want success: %t", user, err, may)
		}
	}
}

func TestRestoreSuspendsShares(t *testing.T) {
	share := func(users ...string) Command { return ShareSnapshot{User: "ann", UUID: id(1), With: users} }
	f := withRestoredImage(t, share("eve", "joe"), Clone{User: "bob", Snapshot: id(1), Destination: "/old", Lazy: true, UUID: id(20)})
	expectGuests(t, f, map[string]bool{"ann": true, "bob": false, "eve": false, "joe": false})
	do(t, f, CreateSnapshot{User: "bob", Path: "/old", Name: "s", UUID: id(21)})

	// Neither a new guest nor a removed one ends the suspension of the others.
	do(t, f, share("ida", "joe"), UnshareSnapshot{User: "ann", UUID: id(1), With: []string{"eve"}})
	expectGuests(t, f, map[string]bool{"bob": false, "eve": false, "ida": true, "joe": true})

	restoreState(t, f, 1<<50)
	expectGuests(t, f, map[string]bool{"bob": false, "ida": false})

	do(t, f, AcceptRestoredAccess{})
	expectGuests(t, f, map[string]bool{"bob": true, "eve": false, "ida": true, "joe": true})
}

func TestRestoreSuspendsAShareWithAll(t *testing.T) {
	withAll := ShareSnapshot{User: "ann", UUID: id(1), All: true}
	f := withRestoredImage(t, withAll)
	do(t, f, ShareSnapshot{User: "ann", UUID: id(1), With: []string{"ida"}})
	expectGuests(t, f, map[string]bool{"bob": false, "ida": true})

	do(t, f, withAll)
	expectGuests(t, f, map[string]bool{"bob": true})
}

func TestImageInheritsTheSuspension(t *testing.T) {
	f := withRestoredImage(t, ConvertToImages{User: "ann", Path: "/gold", UUID: id(2), Time: 20}, ShareSnapshot{User: "ann", UUID: id(2), With: []string{"bob"}})
	do(t, f, ConfirmImage{User: "ann", Path: "/gold", UUID: id(3), Time: 30})
	expectGuests(t, f, map[string]bool{"bob": false})

	do(t, f, AcceptRestoredAccess{})
	expectGuests(t, f, map[string]bool{"bob": true})
}

func TestRestoreSuspendsTokens(t *testing.T) {
	old, again, later := Token{Hash: TokenHash{1}, User: "old"}, Token{Hash: TokenHash{2}, User: "again"}, Token{Hash: TokenHash{3}, User: "later"}
	link := Token{Hash: TokenHash{4}, User: "link"}
	f := withRestoredImage(t, CreateToken{old}, CreateToken{again}, CreateLogin{link})
	expect := func(want int) {
		t.Helper()
		must(f.View(func(s *State) error {
			if tokens, _ := s.SuspendedAccess(); len(tokens) != want || s.Token(old.Hash).Suspended != (want > 0) {
				t.Errorf("suspended are %+v, want %d", tokens, want)
			}
			return nil
		}))
	}
	expect(2)
	rejects(t, f, RedeemLogin{Login: link.Hash, Hash: TokenHash{5}}, NotOwner)

	do(t, f, CreateToken{again}, CreateToken{later})
	expect(1)

	// The leader revives the state again if a clock was wrong.
	do(t, f, AcceptRestoredAccess{}, Revive{Time: 1 << 50, Chunkservers: 1})
	expect(0)
}
