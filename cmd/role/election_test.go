package role

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// awaitNote waits until the event with some text has occurred so many times, and checks that it is one closed note.
func (f *fleet) awaitNote(what string, count int) (note client.Event) {
	f.t.Helper()
	f.await(fmt.Sprintf("%d times %q", count, what), func() bool {
		reply, _ := f.users.ListEvents(f.t.Context(), client.ListEventsRequest{Page: client.Page{Limit: fsm.MaxEvents}})
		i := slices.IndexFunc(reply.Events, func(e client.Event) bool { return e.What == what && e.Count == count })
		if i >= 0 {
			note = reply.Events[i]
		}
		return i >= 0
	})
	if note.Severity != string(fsm.Note) || note.Open {
		f.t.Errorf("the event is not a closed note: %+v", note)
	}
	return note
}

// Each change of the leader leaves a note. Repeated ones are merged.
func TestChangesOfTheLeaderLeaveNotes(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		for count := 1; count <= 3; count++ {
			time.Sleep(time.Millisecond) // the log takes a note with the same time for a retry
			from := f.leader()
			to := (from + 1) % len(f.servers)
			f.await("the transfer", func() bool {
				return f.users.TransferLeadership(t.Context(), client.TransferLeadershipRequest{ID: f.members[to].ID}) == nil
			})

			want := fmt.Sprintf("Server %s has handed over to %s.", f.members[from].ID, f.members[to].ID)
			if note := f.awaitNote("the leadership was transferred", count); note.Why != want {
				t.Errorf("the note says %q, want %q", note.Why, want)
			}
		}

		// The leader loses its quorum. Its log then gets ahead of the followers', so it wins the next election too.
		leader := f.leader()
		followers := []int{(leader + 1) % 3, (leader + 2) % 3}
		for _, i := range followers {
			f.stop(&f.servers[i])
		}
		_, _ = f.servers[leader].server.node.Apply(t.Context(), fsm.RecordEvents{}) // it fails when the leader steps down
		time.Sleep(40 * time.Second)
		f.startServer(followers[0])
		f.leader()
		f.startServer(followers[1])

		if note := f.awaitNote("the cluster had no leader", 1); !strings.Contains(note.Why, "after 4") {
			t.Errorf("after 40 s without a leader, the note says %q", note.Why)
		}
	})
}

// The metrics follow the loss and the return of a voter.
func TestFailureTolerance(t *testing.T) {
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		tolerates := func(failures int) {
			t.Helper()
			f.await(fmt.Sprint("a tolerance of ", failures), func() bool {
				s := f.servers[f.leader()].server.node.Status()
				return s.Voters == 3 && s.MayFail == failures
			})
		}

		tolerates(1)
		follower := (f.leader() + 1) % 3
		f.stop(&f.servers[follower])
		tolerates(0)
		f.startServer(follower)
		tolerates(1)
	})
}
