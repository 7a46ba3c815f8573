package cluster

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// stoppedByStandby has the directories of three servers of version 0.14.0. They created /keep, /keep@s and /other, deleted
// the user t-acme, and then committed a CreateStandby of /disk for that user. s1 and s2 have stopped at that entry, and
// s3 was left without a quorum.
const stoppedByStandby = "testdata/dfd7f4a7.tar.gz"

func TestClusterThatTheLastReleaseHasStoppedStartsAgain(t *testing.T) {
	tier.Full(t) // for tar
	t.Parallel()
	dir := releasedFiles(t, stoppedByStandby).Dir
	var servers []Server
	for i := 1; i <= 3; i++ {
		servers = append(servers, Server{ID: fmt.Sprint("s", i), Raft: fmt.Sprintf("127.0.77.%d:5565", i)})
	}

	var nodes []*Node
	for _, s := range servers {
		listener, err := memnet.ListenAt(s.Raft)
		check(t, err)
		n, err := Open(Config{
			ID: s.ID, Dir: filepath.Join(dir, s.ID), Servers: servers, Listener: listener, Dial: memnet.Dial,
			Log: slog.New(slog.DiscardHandler), Timeout: 500 * time.Millisecond,
		})
		check(t, err)
		defer n.Close()
		nodes = append(nodes, n)
	}

	polltest.Await(t, "a leader that applies a command", func() bool {
		for _, n := range nodes {
			if _, err := n.Apply(t.Context(), fsm.CreateDir{User: "bob", Path: "/later"}); err == nil {
				return true
			}
		}
		return false
	})
	for _, n := range nodes {
		polltest.Await(t, n.self.ID+" to apply it", func() bool {
			return n.ReadLocal(func(s *fsm.State) error { _, err := s.File(fsm.Root, "/later"); return err }) == nil
		})

		check(t, n.ReadLocal(func(s *fsm.State) error {
			_, lostSnapshot := s.Snapshot("bob", "/keep", "s")
			_, lostVolume := s.Volume(fsm.Root, "/other")
			if _, err := s.File(fsm.Root, "/disk"); err == nil || !s.BeingDeleted("t-acme") {
				t.Errorf("%s has the refused volume, or has lost the user's deletion", n.self.ID)
			}
			return errors.Join(lostSnapshot, lostVolume)
		}))
		check(t, n.state.Check())
	}
}

// A new version may fail on an entry that the previous one has applied and acknowledged. No restore may omit that entry.
func TestOnlyANewEntryAllowsARestoreBeforeIt(t *testing.T) {
	const path = "/fails-in-the-test-of-new-entries"
	inject := func() (remove func()) {
		return fsm.InjectFault(func(c fsm.Command) {
			if dir, _ := c.(fsm.CreateDir); dir.Path == path {
				panic("injected bug")
			}
		})
	}

	virtual(t, func(t *testing.T) {
		const address = "127.0.78.1:5565"
		dir := t.TempDir()
		config := func() Config {
			listener, err := memnet.ListenAt(address)
			check(t, err)
			return Config{ID: "s1", Dir: dir, Servers: []Server{{ID: "s1", Raft: address}}, Listener: listener, Dial: memnet.Dial, Log: slog.New(slog.DiscardHandler)}
		}
		wantBug := func(when string, allVoters bool) {
			_, err := Open(config())
			bug, isBug := errors.AsType[*BugError](err)
			if !isBug {
				t.Fatalf("%s: %v", when, err)
			}

			bug.AskVoters(t.Context(), config())
			if bug.AllVoters != allVoters || bug.Replayed == allVoters || bug.Command != "CreateDir" {
				t.Errorf("%s: %+v", when, bug)
			}
		}

		remove := inject()
		defer remove()
		n, err := Open(config())
		check(t, err)
		polltest.Await(t, "the entry to be proposed", func() bool {
			_, err := n.Apply(t.Context(), fsm.CreateDir{User: "ann", Path: path})
			return errors.Is(err, ErrUnknown)
		})
		if err := <-n.Failed(); !errors.Is(err, ErrRestart) {
			t.Fatalf("the first failure is %v", err)
		}
		check(t, n.Close())
		wantBug("a new entry", true)

		// A fixed version applies the entry. The faulty one returns, and finds no saved state.
		remove()
		n, err = Open(config())
		check(t, err)
		check(t, n.Close())
		check(t, os.Remove(statePath(Config{Dir: dir})))
		inject()
		wantBug("an entry that was applied", false)
	})
}
