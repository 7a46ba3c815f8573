package main

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// TestAdviceAfterABug lets one request panic on all servers, and follows doctor to a healthy cluster. Like
// TestAdviceReplacesDamagedServer, it is not parallel.
func TestAdviceAfterABug(t *testing.T) {
	tier.Full(t)
	var fixed atomic.Bool
	defer fsm.InjectFault(func(c fsm.Command) {
		dir, _ := c.(fsm.CreateDir)
		if dir.Path == "/fatal" || dir.Path == "/fixable" && !fixed.Load() {
			panic("injected bug")
		}
	})()

	var cases sync.WaitGroup
	defer cases.Wait()
	for _, command := range []string{"node", "server"} {
		cases.Go(func() { t.Run("restore of "+command+"s", func(t *testing.T) { restoreBeforeBug(t, command) }) })
	}

	t.Run("fixed version", func(t *testing.T) {
		s := newServerSite(t, "node", 3)
		s.stopByBug("/fixable")

		fixed.Store(true)
		for _, id := range s.ids {
			s.stop(id)
			s.start(id)
		}
		s.awaitVoters()
		s.run("volume", "mkdir", "/kept/new")
		s.run("volume", "mkdir", "/fixable/new") // no server has skipped the entry
	})
}

func restoreBeforeBug(t *testing.T, command string) {
	s := newServerSite(t, command, 3)
	finding := s.stopByBug("/fatal")
	for _, id := range s.ids {
		s.stop(id)
	}

	// Each other way to restore that directory is refused.
	restore := []string{"cluster", "restore", filepath.Join(s.dir, "s1/server"), "--id=s1", "--server=s1=127.0.0.1:1", "--data=" + t.TempDir()}
	s.expectRefusal("add --before-entry", restore...)
	s.expectRefusal("log entry 3 does not fail", append(restore, "--before-entry=3")...)

	for _, step := range finding.Actions {
		s.perform(step)
	}
	s.run("cluster", "accept-access", "--yes")
	for _, id := range s.ids[1:] {
		if s.stopped[id] { // the steps have already let a node join
			s.start(id)
			s.follow("--data="+filepath.Join(s.dir, id), "server "+id, "has stopped at log entry")
		}
	}

	s.awaitVoters()
	s.run("volume", "mkdir", "/kept/new")
	if listed := s.run("volume", "list", "/"); strings.Contains(listed, "fatal") {
		t.Errorf("the restore has the failed entry:\n%s", listed)
	}
	for _, f := range s.findings("--data=" + filepath.Join(s.dir, "s1")) {
		if strings.Contains(f.What, "has stopped") {
			t.Errorf("doctor still reports: %s", f.What)
		}
	}
}

// stopByBug creates /kept, and then a directory at which the servers fail. It returns the finding on the first server's
// machine, once that has a restore.
func (s *serverSite) stopByBug(path string) (found doctor.Finding) {
	s.run("volume", "mkdir", "/kept")
	s.awaitVoters()

	ctx, cancel := context.WithTimeout(s.ctx, 3*time.Second)
	defer cancel()
	if execute(ctx, append([]string{"volume", "mkdir", path}, s.flags...), io.Discard, io.Discard) == 0 {
		s.t.Fatal("the request has succeeded")
	}

	restores := func(a doctor.Action) bool { return strings.Contains(a.Command, "--before-entry") }
	polltest.Await(s.t, "doctor to advise a restore", func() bool {
		for _, found = range s.findings("--data=" + filepath.Join(s.dir, "s1")) {
			if slices.ContainsFunc(found.Actions, restores) {
				return true
			}
		}
		return false
	})

	text := fmt.Sprintf("%s\n%s\n%s", found.What, found.Why, strings.Join(found.Steps(), "\n"))
	s.t.Log(text)
	namesBug := strings.Contains(found.What, "(CreateDir), probably because of a bug") && strings.Contains(found.Why, "injected bug")
	fixComesFirst := strings.Contains(found.Actions[0].Hint, "install a version that fixes it")
	if !namesBug || !fixComesFirst || strings.Contains(text, "damage") {
		s.t.Error("the finding does not describe a bug")
	}
	return found
}
