package fsm

import (
	"reflect"
	"slices"
	"testing"

	"github.com/google/uuid"
)

// restoreAt returns the nth restore of a test.
func restoreAt(n uint64) Revive {
	return Revive{Time: n << 50, Now: n, Chunkservers: 2, Restore: true}
}

func TestRestoreRemembersAddress(t *testing.T) {
	other := SetAddress{IP: testAddress.Next()}
	ann := []PlainClient{{Network: testClient, User: "ann"}}
	for name, c := range map[string]struct {
		later      []Command
		remembered bool
	}{
		"the restore":                {nil, true},
		"its acceptance":             {[]Command{AcceptRestoredAccess{}}, true},
		"a restore of the restore":   {[]Command{restoreAt(2)}, true},
		"an address that has failed": {[]Command{other, SetAddress{Undo: true}}, true},
		"a new address":              {[]Command{other}, false},
		"a removal":                  {[]Command{SetAddress{}}, false},
		"a new address is removed":   {[]Command{other, SetAddress{}, restoreAt(2)}, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := withPlainClient(t)
			do(t, f, restoreAt(1))
			do(t, f, c.later...)

			must(f.View(func(s *State) error {
				removed, found := s.RemovedAddress()
				isComplete := removed.IP == testAddress && reflect.DeepEqual(removed.Clients, ann)
				if found != c.remembered || found != isComplete {
					t.Errorf("remembered: %t, %+v", found, removed)
				}
				return nil
			}))
		})
	}
}

func TestRestoreRemembersServersUntilTheyJoin(t *testing.T) {
	members := func(ids ...string) NoteServers {
		c := NoteServers{Directories: make(map[string]uuid.UUID)}
		for _, server := range ids {
			c.Directories[server] = id(1)
		}
		return c
	}
	f := openGolden(t)
	addTestPool(t, f)

	for _, step := range []struct {
		command Command
		want    []string
	}{
		{members("m1", "m2", "m3"), nil},
		{restoreAt(1), []string{"m1", "m2", "m3"}},
		{members("m1"), []string{"m2", "m3"}},
		{restoreAt(2), []string{"m1", "m2", "m3"}},
		{members("m1", "m2"), []string{"m3"}},
		{members("m1"), []string{"m3"}}, // the operator has removed m2
	} {
		do(t, f, step.command)
		must(f.View(func(s *State) error {
			if got := s.DroppedServers(); !slices.Equal(got, step.want) {
				t.Errorf("after %+v, the dropped servers are %q, want %q", step.command, got, step.want)
			}
			return nil
		}))
	}
}

func TestRestoreEventsLastUntilAcceptance(t *testing.T) {
	f := openGolden(t)
	addTestPool(t, f)
	do(t, f, cloneGolden("/job", 100), CreateDir{User: "eve", Path: "/eve"}, DeleteUser{User: "eve"})
	both := []string{`the deletion of these users was canceled, and they stay disabled: "eve"`, "1 clone will no longer expire: /job"}

	for _, step := range []struct {
		command Command
		want    []string
	}{
		{restoreAt(1), both},
		{restoreAt(2), both},
		{AcceptRestoredAccess{}, nil},
		{restoreAt(3), nil},
	} {
		do(t, f, step.command)
		must(f.View(func(s *State) error {
			var got []string
			for _, e := range s.RestoreEvents() {
				got = append(got, e.What)
			}
			if !slices.Equal(got, step.want) {
				t.Errorf("after %+v, the events are %q, want %q", step.command, got, step.want)
			}
			return nil
		}))
	}
}

func TestFormat17RecordsNoAftermath(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: 17})
	addTestPool(t, f)
	do(t, f, SetAddress{IP: testAddress}, restoreAt(1), NoteServers{}, SetAddress{})

	must(f.View(func(s *State) error {
		if a, recorded := s.aftermath(); recorded {
			t.Errorf("the state has %+v", a)
		}
		return nil
	}))
}
