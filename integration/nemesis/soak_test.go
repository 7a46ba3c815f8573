package nemesis

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

var soakTime = flag.Duration("soak", 0, "run TestSoak, with jobs for this long")

const (
	// roundLimit bounds one round of a job, including the restarts that interrupt it.
	roundLimit = 5 * time.Minute
	// metricsPort is where the chunkservers of the soak test serve metrics.
	metricsPort = "9585"
)

var (
	// sparseLoad rewrites a few blocks of each part. That leaves many small layers, and purges
	// often empty a part that a merge has planned to move.
	sparseLoad = workload{clearing: 0.05, stride: 16}
	mixedLoad  = workload{large: 0.05, clearing: 0.2, stride: 1}
)

// A soak is a cluster on which all background jobs run at once.
type soak struct {
	*fleet
	volumes    []*soakVolume
	repository string
	killing    atomic.Bool // processes are killed, instead of stopped with SIGTERM

	ctx  context.Context // ends with the first failure
	fail context.CancelFunc
	over chan struct{} // closed when no job may start another round
	jobs sync.WaitGroup
}

// TestSoak runs writes, trims, rotating snapshots, schedules, backups, prunes, restores, clones,
// flattens, rollbacks, resyncs and scrubs together, first without kills and then with them. A
// panic, an unexpected exit code, a wrong byte, or space that is not returned fails it.
func TestSoak(t *testing.T) {
	if *soakTime == 0 {
		t.Skip("runs with make test-long and make chaos")
	}
	s := &soak{
		fleet: startFleet(t, layout{chunkservers: 3, gateways: 1, chunkserverFlags: []string{"--scrub-period=5s", "--metrics=0.0.0.0:" + metricsPort}}),
		over:  make(chan struct{}),
		volumes: []*soakVolume{
			{"/sparse", sparseLoad, newHistory(nil)},
			{"/mixed", mixedLoad, newHistory(nil)},
		},
	}
	t.Logf("-seed %d", *seed)
	s.repository = filepath.Join(s.dir, "repository")
	must(t, os.Mkdir(s.repository, 0o755))
	s.ctx, s.fail = context.WithCancel(t.Context())
	t.Cleanup(func() { s.fail(); s.jobs.Wait(); s.noPanics() })

	var disks []*disk
	for _, v := range s.volumes {
		s.createVolume(v.path)
		disks = append(disks, s.mustAttach(v.path))
		must(t, s.cli(s.ctx, "backup", "create", v.path, s.repository, "--init"))
	}
	for i, v := range s.volumes {
		s.start("write "+v.path, 20*time.Millisecond, s.write(v, disks[i]))
		s.start("rotate "+v.path, time.Duration(1+9*i)*40*time.Millisecond, s.rotate(v))
		s.start("schedule "+v.path, 10*time.Second, s.schedule(v, i > 0))
		s.start("back up "+v.path, 5*time.Second, s.backUp(v))
	}
	s.start("prune", 5*time.Second, s.prune)
	s.start("branch", 2*time.Second, s.branch)

	s.disturb()
	close(s.over)
	s.jobs.Wait()
	s.allRun()
	if t.Failed() {
		return
	}
	for i, v := range s.volumes {
		got, err := readImage(disks[i], 0, soakSectors)
		must(t, err)
		must(t, got.match(v.current(0, soakSectors), 0))
	}
	s.scrubbed()
	for _, d := range disks {
		d.close()
	}
	s.verify()
	s.spaceReturns()
	for _, c := range s.chunkservers {
		c.stop()
		must(t, s.cli(s.ctx, "store", "verify", c.dir))
	}
}

func (s *soak) mustAttach(path string) *disk {
	s.t.Helper()
	s.open(s.gateways[0], path).close() // waits for the gateway, with a deadline
	d, err := s.attach(s.ctx, path)
	must(s.t, err)
	return d
}

// start runs j at least once, and again after each pause until the test is over.
func (s *soak) start(name string, pause time.Duration, j job) {
	var stream uint64
	for _, c := range name {
		stream = stream*31 + uint64(c)
	}
	rng := rand.New(rand.NewPCG(*seed, stream))
	s.jobs.Go(func() {
		for n := 0; ; n++ {
			ctx, cancel := context.WithCancel(s.ctx)
			watchdog := time.AfterFunc(roundLimit, func() {
				s.t.Errorf("%s, round %d: still running after %v", name, n, roundLimit)
				s.fail() // disconnects all disks
			})
			err := j(ctx, rng, n)
			watchdog.Stop()
			cancel()
			if err != nil {
				if s.ctx.Err() == nil { // otherwise an earlier failure interrupted the job
					s.t.Errorf("%s, round %d: %v", name, n, err)
				}
				s.fail()
				return
			}
			select {
			case <-s.over:
				s.t.Logf("%s: %d rounds", name, n+1)
				return
			case <-time.After(pause):
			}
		}
	})
}

// disturb restarts one process after another until the time is up. Phases without kills restart
// only chunkservers, which then resync. Phases with kills hit every role.
func (s *soak) disturb() {
	rng := rand.New(rand.NewPCG(*seed, 0))
	phase := min(*soakTime/2, 2*time.Minute)
	var restarts, kills int
	for began := time.Now(); time.Since(began) < *soakTime || kills == 0; {
		if !s.runFor(time.Second + time.Duration(rng.Int64N(int64(phase/8)))) {
			return
		}
		s.killing.Store(restarts > 0 && (time.Since(began)/phase%2 == 1 || time.Since(began) > *soakTime))
		p := s.chunkservers[rng.IntN(len(s.chunkservers))]
		if s.killing.Load() {
			kills++
			if kills%2 == 0 {
				p = []*process{s.gateways[0], s.leader(), s.servers[rng.IntN(len(s.servers))]}[rng.IntN(3)]
			}
			p.kill()
		} else {
			restarts++
			p.stop()
		}
		time.Sleep(time.Duration(rng.Int64N(int64(phase / 16)))) // the downtime, in which a chunkserver misses writes
		p.start()
		polltest.AwaitWithin(s.t, roundLimit, "all replicas to be in sync", func() bool { return !s.runFor(50*time.Millisecond) || s.inSync() })
	}
	s.t.Logf("%d restarts, %d kills", restarts, kills)
}

// runFor lets the jobs work for a time. It reports whether they and all processes survived it.
func (s *soak) runFor(d time.Duration) bool {
	select {
	case <-s.ctx.Done():
	case <-time.After(d):
		s.allRun()
		if s.t.Failed() {
			s.fail()
		}
	}
	return s.ctx.Err() == nil
}

// scrubbed checks that each chunkserver scrubs, and has found no corrupt block.
func (s *soak) scrubbed() {
	s.t.Helper()
	scrubs := regexp.MustCompile(`(?m)^localsnap_scrub_blocks_total [1-9]`)
	for _, c := range s.chunkservers {
		var metrics []byte
		polltest.AwaitWithin(s.t, patient, c.name+" to scrub", func() bool {
			resp, err := (&http.Client{Timeout: toolLimit}).Get("http://" + c.address + ":" + metricsPort + "/metrics")
			must(s.t, err)
			defer resp.Body.Close()
			metrics, err = io.ReadAll(resp.Body)
			must(s.t, err)
			return scrubs.Match(metrics)
		})
		if !bytes.Contains(metrics, []byte("\nlocalsnap_damaged_blocks_total 0\n")) {
			s.t.Errorf("%s found corrupt blocks", c.name)
		}
	}
}

// spaceReturns deletes all volumes and backups, and checks that their space is freed.
func (s *soak) spaceReturns() {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, roundLimit)
	defer cancel()
	for _, v := range s.volumes {
		must(s.t, s.cli(ctx, "schedule", "remove", v.path))
		must(s.t, s.deleteVolume(ctx, v.path))
	}

	out, err := s.command(ctx, []string{"backup", "list", s.repository, "--json"}).Output()
	must(s.t, err)
	var backups []struct{ Backup string }
	must(s.t, json.Unmarshal(out, &backups))
	for _, b := range backups {
		must(s.t, s.cli(ctx, "backup", "delete", s.repository, b.Backup))
	}
	s.ageUnfinishedManifests()
	must(s.t, s.cli(ctx, "backup", "prune", s.repository, "--keep=1"))
	if left := allocated(filepath.Join(s.repository, "pieces")); left > 0 {
		pins, _ := filepath.Glob(filepath.Join(s.repository, "pins", "*"))
		s.t.Errorf("the repository has no backups, but %d bytes of pieces, and the pins %v", left, pins)
	}

	var left []string
	err = awaitJob(ctx, "the chunkservers to free all data", func() (bool, error) {
		left = nil
		reply, err := s.api.ListChunkservers(ctx, client.ListChunkserversRequest{})
		for _, c := range reply.Chunkservers {
			if c.Used > 0 {
				left = append(left, fmt.Sprintf("%s reports %d bytes", c.Address, c.Used))
			}
		}
		for _, c := range s.chunkservers {
			// The file system may keep a few blocks for the extent tree of a sparse file.
			if n := allocated(filepath.Join(c.dir, "slots")); n > 64<<10 {
				left = append(left, fmt.Sprintf("%s has %d bytes in files", c.name, n))
			}
		}
		return len(left) == 0, err
	})
	if err != nil {
		s.t.Fatalf("%v: %s", err, strings.Join(left, ", "))
	}
}

// ageUnfinishedManifests makes the manifests that killed backups have left older than a week. Prune keeps their
// pieces until then.
func (s *soak) ageUnfinishedManifests() {
	s.t.Helper()
	manifests, err := filepath.Glob(filepath.Join(s.repository, "unfinished", "*", "*"))
	must(s.t, err)
	s.t.Logf("killed backups have left %d unfinished manifests", len(manifests))

	longAgo := time.Now().AddDate(0, 0, -8)
	for _, manifest := range manifests {
		must(s.t, os.Chtimes(manifest, longAgo, longAgo))
	}
}

// allocated returns the disk space of the regular files at or below path. It skips files that vanish.
func allocated(path string) (bytes int64) {
	filepath.Walk(path, func(_ string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() {
			bytes += info.Sys().(*syscall.Stat_t).Blocks * 512
		}
		return nil
	})
	return bytes
}

// noPanics searches the logs of all processes, including those of runs that were killed later.
func (s *soak) noPanics() {
	crash := regexp.MustCompile(`(?m)^(panic: |fatal error: |.*panic serving)(.*\n){1,20}`)
	for _, p := range s.processes() {
		log, err := os.ReadFile(p.log)
		if err != nil {
			s.t.Error(err)
		}
		if trace := crash.Find(log); trace != nil {
			s.t.Errorf("%s crashed:\n%s", p.name, trace)
		}
	}
}
