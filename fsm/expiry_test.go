package fsm

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// openGolden returns a state of the newest format with the snapshot /gold@v1.
func openGolden(t *testing.T) *FSM {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/gold", Size: gib},
		CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(1)})
	return f
}

func cloneGolden(path string, expiresIn uint64) Clone {
	return Clone{User: "ann", Path: "/gold", Name: "v1", Destination: path, Lazy: true, UUID: uuid.New(), ExpiresIn: expiresIn}
}

func reload(t *testing.T, f *FSM, v Volume) Volume {
	t.Helper()
	return ask(t, f, func(s *State) (Volume, error) { return s.VolumeByID(v.ID) })
}

func wantLastEvent(t *testing.T, f *FSM, want string) {
	t.Helper()
	events := ask(t, f, func(s *State) ([]Event, error) { return s.Events(), nil })
	if len(events) == 0 || events[len(events)-1].What != want {
		t.Errorf("the events are %+v, want %q last", events, want)
	}
}

func TestCloneExpires(t *testing.T) {
	f := openGolden(t)
	do(t, f, cloneGolden("/job", 100), cloneGolden("/renewed", 100), cloneGolden("/kept", 100), cloneGolden("/job", 5000))
	job := volume(t, f, "/job")
	do(t, f, Flatten{User: "ann", Path: "/job"}, FlattenDone{Volume: job.ID}, Rename{User: "ann", Path: "/job", Destination: "/renamed"},
		SetExpiry{User: "ann", Path: "/renewed", ExpiresIn: 100, Clock: 50}, SetExpiry{User: "ann", Path: "/kept"})
	wantRefusal(t, f, Unsupported, SetExpiry{User: "ann", Path: "/gold", ExpiresIn: 1})
	wantRefusal(t, f, NotOwner, SetExpiry{User: "bob", Path: "/kept", ExpiresIn: 1})

	do(t, f, Tick{Clock: 100})
	if deadline := ask(t, f, func(s *State) (uint64, error) { return s.TickDeadline(), nil }); deadline != 101 {
		t.Errorf("the next tick is due at %d", deadline)
	}
	do(t, f, Tick{Clock: 101})
	wantLastEvent(t, f, "1 clone expired: /renamed")

	do(t, f, RestoreFile{User: "ann", Path: reload(t, f, job).Path})
	wantLastEvent(t, f, "1 clone will no longer expire: /renamed")
	do(t, f, Tick{Clock: 149})
	volume(t, f, "/renewed")
	volume(t, f, "/renamed")
	do(t, f, Tick{Clock: 9000})
	wantLastEvent(t, f, "1 clone expired: /renewed")
}

func TestExpiryIsPostponed(t *testing.T) {
	for why, test := range map[string]struct{ begin, end Command }{
		"is attached": {Attach{Path: "/job", Gateway: "g"}, Detach{Attachment: 1, Closed: true}},
		"has snapshots": {
			CreateSnapshot{User: "ann", Path: "/job", Name: "s", UUID: id(2)}, DeleteSnapshot{User: "ann", UUID: id(2)},
		},
		"has clones": {
			Clone{User: "ann", Path: "/job", Destination: "/heir", Lazy: true, UUID: id(2), Hidden: id(3)}, Delete{User: "ann", Path: "/heir", Permanent: true, Volume: 5},
		},
	} {
		t.Run(why, func(t *testing.T) {
			f := openGolden(t)
			do(t, f, cloneGolden("/job", 100), test.begin, Tick{Clock: 200, Time: 1000}, Tick{Clock: 300, Time: 1100})
			job := volume(t, f, "/job")
			f.View(func(s *State) error {
				if at, obstacle := s.ExpiryOf(job, 1150); at != 901 || !strings.Contains(obstacle, why) {
					t.Errorf("it expires at %d, with the obstacle %q", at, obstacle)
				}
				return nil
			})

			do(t, f, test.end)
			finishPurge(t, f, job.ID)
			do(t, f, Tick{Clock: 400})
			wantLastEvent(t, f, "1 clone expired: /job")
		})
	}
}

func TestPostponedClonesBlockNoOthers(t *testing.T) {
	t.Parallel()
	trial := NewTrial()
	steps := []Command{Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/gold", Size: gib}, CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(1)}}
	for i := range maxExpired {
		steps = append(steps, cloneGolden(fmt.Sprint("/busy", i), 1), Attach{Path: fmt.Sprint("/busy", i), Gateway: "g"})
	}
	for _, c := range append(steps, cloneGolden("/idle", 2), Tick{Clock: 10}, Tick{Clock: 20}) {
		if _, err := trial.Apply(c); err != nil {
			t.Fatal(err)
		}
	}

	if _, exists := trial.State().lookup("/idle"); exists {
		t.Error("the idle clone has not expired")
	}
}

func TestRevivalRemovesExpiry(t *testing.T) {
	f := openGolden(t)
	addTestPool(t, f)
	do(t, f, cloneGolden("/job", 100), Revive{Time: 1 << 50, Chunkservers: 2})
	wantLastEvent(t, f, "1 clone will no longer expire: /job")
	if v := volume(t, f, "/job"); v.Expiry != (Expiry{}) {
		t.Errorf("the expiry is %+v", v.Expiry)
	}
}

func addTestPool(t *testing.T, f *FSM) {
	do(t, f, RegisterChunkserver{Store: id(1), Address: "a"}, RegisterChunkserver{Store: id(2), Address: "b"},
		CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{set(0, 1)}})
}

func TestFormat10RefusesWhatItWouldIgnore(t *testing.T) {
	t.Parallel()
	for _, c := range []Command{Clone{Label: "l"}, Clone{ExpiresIn: 1}, Delete{Permanent: true}, DeleteSnapshot{Deferred: true}, SetExpiry{}} {
		if _, err := admit(c, 10); kind(t, err) != Unsupported {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
