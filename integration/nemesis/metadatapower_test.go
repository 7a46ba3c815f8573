package nemesis

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/modeldrive"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

var metadataOutages = flag.Int("metadata-outages", 20, "number of power failures in TestMetadataLosesPower")

// The metadata servers lose power under load: all at once, or the leader, or a follower. Each drive loses a random half
// of its unflushed sectors. All servers start again by themselves, and no acknowledged change is lost.
func TestMetadataLosesPower(t *testing.T) {
	needLong(t)
	needNamespaces(t)
	drives := make(map[*process]*modeldrive.Drive)
	f := startFleet(t, layout{prepare: func(p *process) {
		d, err := modeldrive.Mount(t.Context(), p.dir, "ext4", smallDisk)
		must(t, err)
		t.Cleanup(func() {
			p.kill()
			must(t, d.Close())
		})
		must(t, d.MakeForgetful())
		must(t, d.Use(modeldrive.Model{Flush: 4 * time.Millisecond}))
		drives[p] = d
	}})

	rng, total := rand.New(rand.NewPCG(*seed, 0)), 0
	var loads []*directoryLoad
	for outage := range *metadataOutages {
		f.awaitJournals()
		victims := f.servers
		if leader := f.leader(); outage%4 == 2 {
			victims = []*process{leader}
		} else if outage%4 == 3 {
			victims = slices.DeleteFunc(slices.Clone(f.servers), func(p *process) bool { return p == leader })[:1]
		}

		load := f.startDirectoryLoad(fmt.Sprint("/outage", outage), 1<<rng.IntN(6))
		time.Sleep(time.Duration(rng.Int64N(int64(1500 * time.Millisecond)))) // also into a checkpoint
		for _, p := range victims {
			p.signal(syscall.SIGKILL)
		}
		at := time.Now()
		load.stop()

		for _, p := range victims {
			p.kill()
			must(t, drives[p].CyclePower(t.Context(), modeldrive.Loss{At: at, Unflushed: true, Share: 0.5, Seed: rng.Uint64()}))
		}
		for _, p := range victims {
			p.start()
		}
		load.check()
		loads, total = append(loads, load), total+len(load.acknowledged)
	}

	f.awaitJournals()
	for _, load := range loads {
		load.check()
	}
	t.Logf("%d acknowledged changes have survived %d power failures", total, len(loads))
}

// awaitJournals waits until all servers are healthy and use their journals.
func (f *fleet) awaitJournals() {
	f.t.Helper()
	polltest.AwaitWithin(f.t, patient, "healthy servers with journals", func() bool {
		f.allRun()
		for _, p := range f.servers {
			if _, err := os.Stat(filepath.Join(p.dir, "raft.db.journal")); err != nil {
				return false
			}
		}
		ctx, cancel := context.WithTimeout(f.t.Context(), time.Second)
		defer cancel()
		reply, err := f.api.ListServers(ctx, client.ListServersRequest{})
		return err == nil && reply.MayFail == 1
	})
}

// A directoryLoad creates directories in one parent.
type directoryLoad struct {
	*fleet
	parent string
	stop   func()

	mu           sync.Mutex
	acknowledged []string
}

func (f *fleet) startDirectoryLoad(parent string, clients int) *directoryLoad {
	must(f.t, f.api.CreateDir(f.t.Context(), client.CreateDirRequest{User: user, File: parent}))
	ctx, cancel := context.WithCancel(f.t.Context())
	var running sync.WaitGroup
	l := &directoryLoad{fleet: f, parent: parent, stop: func() { cancel(); running.Wait() }}

	for c := range clients {
		running.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				path := fmt.Sprintf("%s/%d-%d", parent, c, n)
				if f.api.CreateDir(ctx, client.CreateDirRequest{User: user, File: path}) == nil {
					l.mu.Lock()
					l.acknowledged = append(l.acknowledged, path)
					l.mu.Unlock()
				}
			}
		})
	}
	return l
}

// check verifies that all acknowledged directories exist. The load must have stopped.
func (l *directoryLoad) check() {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), patient)
	defer cancel()

	exists := make(map[string]bool)
	for info, err := range l.api.Files(ctx, user, l.parent) {
		must(l.t, err)
		exists[info.File] = true
	}

	if lost := slices.DeleteFunc(slices.Clone(l.acknowledged), func(path string) bool { return exists[path] }); len(lost) > 0 {
		l.t.Fatalf("seed %d: %d of %d acknowledged directories are lost, such as %s", *seed, len(lost), len(l.acknowledged), lost[0])
	}
}
