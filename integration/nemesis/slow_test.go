package nemesis

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// slowSync is the time that a sync takes on a slow disk.
const slowSync = 100 * time.Millisecond

// TestSlowDisk measures how soon one slow disk among six loses its primaries and leaves the in-sync
// sets, and the latency of a client's writes before, during and after that.
func TestSlowDisk(t *testing.T) {
	needScale(t)
	for _, usual := range []time.Duration{0, slowSync / 10} {
		t.Run(fmt.Sprint("among ", usual), func(t *testing.T) {
			f, d := startDelayed(t, layout{gateways: 1}, usual)
			slow := f.chunkservers[0]
			id := f.idOf(slow)
			before := f.writeFor(d, 5*time.Second)

			slow.signal(syscall.SIGUSR1)
			began := time.Now()
			var during []time.Duration
			until := func(what string, holds func(client.Copyset) bool) time.Duration {
				polltest.AwaitWithin(t, time.Minute-time.Since(began), "the slow disk to "+what, func() bool {
					during = append(during, f.writeFor(d, 500*time.Millisecond)...)
					return !slices.ContainsFunc(f.copysets(), holds)
				})
				return time.Since(began).Round(time.Second)
			}
			demoted := until("lose its primaries", func(set client.Copyset) bool { return set.Primary == id })
			evicted := until("leave the in-sync sets", func(set client.Copyset) bool {
				return slices.ContainsFunc(set.Members, func(m client.CopysetMember) bool { return m.Chunkserver == id && m.State == client.MemberInSync })
			})
			after := f.writeFor(d, 5*time.Second)

			t.Logf("no longer primary after %v, out after %v", demoted, evicted)
			for i, took := range [][]time.Duration{before, during, after} {
				t.Logf("writes %-6s median %v, 90th percentile %v", []string{"before", "during", "after"}[i], percentile(took, 50), percentile(took, 90))
			}
			if percentile(after, 90) >= slowSync {
				t.Error("writes still wait for the slow disk")
			}
			if log := f.serverLogs(); !strings.Contains(log, "has a slow disk (") {
				t.Errorf("the leader did not log the reason:\n%s", log)
			}
			f.until("doctor", "is slow: ")
		})
	}
	t.Run("all disks", func(t *testing.T) {
		f, d := startDelayed(t, layout{gateways: 1}, slowSync/20)
		f.writeFor(d, 5*time.Second)
		before := f.copysets()
		for _, c := range f.chunkservers {
			c.signal(syscall.SIGUSR1)
		}
		f.writeFor(d, time.Minute)
		if !sameEpochs(before, f.copysets()) {
			t.Errorf("the leader changed copysets although all disks are equally slow:\n%s", f.serverLogs())
		}
	})
}

// startDelayed starts a fleet with six delayedChunkservers, and opens a volume.
func startDelayed(t *testing.T, l layout, usual time.Duration) (*fleet, *disk) {
	f := startFleet(t, l)
	self, err := os.Executable()
	must(t, err)
	for i := range 6 {
		c := f.newProcess(fmt.Sprint("chunkserver", i+1))
		encoded, err := json.Marshal(delayedChunkserver{c.dir, c.address + ":" + chunkPort, strings.Split(f.addresses(), ","), usual})
		must(t, err)
		c.program, c.env = self, []string{delayedVariable + "=" + string(encoded)}
		c.start()
		f.chunkservers = append(f.chunkservers, c)
	}
	f.createVolume("/disk")
	f.calm()
	return f, f.open(f.gateways[0], "/disk")
}

// writeFor writes random blocks one at a time, and returns their latencies.
func (f *fleet) writeFor(d *disk, period time.Duration) (took []time.Duration) {
	const size = 4096
	block, rng := make([]byte, size), rand.New(rand.NewPCG(*seed, 0))
	for end := time.Now().Add(period); time.Now().Before(end); {
		began := time.Now()
		must(f.t, d.writeAt(block, rng.Uint64N(d.size/size)*size))
		took = append(took, time.Since(began).Round(10*time.Microsecond))
	}
	return took
}

// serverLogs returns the logs of the metadata servers.
func (f *fleet) serverLogs() (all string) {
	for _, s := range f.servers {
		text, err := os.ReadFile(s.log)
		must(f.t, err)
		all += string(text)
	}
	return all
}

// delayedVariable makes the test program run the delayedChunkserver that it encodes.
const delayedVariable = "LOCALSNAP_NEMESIS_DELAYED"

// On the disk of a delayedChunkserver a sync takes at least Usual, and after SIGUSR1 slowSync.
type delayedChunkserver struct {
	Dir, Listen string
	Servers     []string
	Usual       time.Duration
}

// These signals make the disk of a delayedChunkserver hang.
const (
	hangNow          = syscall.SIGUSR2
	hangAtLargeWrite = syscall.SIGHUP
)

// runDelayed serves until the process is killed.
func runDelayed(encoded string) error {
	var c delayedChunkserver
	if err := json.Unmarshal([]byte(encoded), &c); err != nil {
		return err
	}
	disk := &delayedDisk{FS: vfs.Dir(c.Dir)}
	disk.delay.Store(int64(c.Usual))
	for sig, effect := range map[os.Signal]func(){
		syscall.SIGUSR1:  func() { disk.delay.Store(int64(slowSync)) },
		hangNow:          disk.hang,
		hangAtLargeWrite: func() { disk.fragile.Store(true) },
	} {
		signaled, stop := signal.NotifyContext(context.Background(), sig)
		defer stop()
		context.AfterFunc(signaled, effect)
	}

	r := role.Chunkserver{
		Dir: c.Dir, Servers: make([]address.Server, len(c.Servers)), Log: slog.Default(),
		Store: store.Options{FS: disk, SegmentBytes: 4 << 20, ReserveBytes: 1},
	}
	for i, text := range c.Servers {
		if err := r.Servers[i].UnmarshalText([]byte(text)); err != nil {
			return err
		}
	}
	if err := r.Listen.UnmarshalText([]byte(c.Listen)); err != nil {
		return err
	}
	return r.Run(context.Background())
}

// A delayedDisk sets a minimum duration for every request that makes data durable.
type delayedDisk struct {
	vfs.FS
	delay   atomic.Int64 // a time.Duration
	fragile atomic.Bool  // its next large write makes it hang
}

func (d *delayedDisk) hang() { d.delay.Store(int64(time.Hour)) }

// pad returns when a request has lasted long enough.
func (d *delayedDisk) pad(began time.Time) {
	time.Sleep(time.Duration(d.delay.Load()) - time.Since(began))
}

func (d *delayedDisk) Open(name string) (vfs.File, error)   { return d.wrap(d.FS.Open(name)) }
func (d *delayedDisk) Create(name string) (vfs.File, error) { return d.wrap(d.FS.Create(name)) }

func (d *delayedDisk) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return delayedFile{f, d}, nil
}

func (d *delayedDisk) OpenLog(name string) (vfs.Log, error) {
	l, err := d.FS.OpenLog(name)
	if err != nil {
		return nil, err
	}
	return &delayedLog{Log: l, disk: d}, nil
}

type delayedFile struct {
	vfs.File
	disk *delayedDisk
}

func (f delayedFile) Sync() error {
	defer f.disk.pad(time.Now())
	return f.File.Sync()
}

func (f delayedFile) WriteThrough(p []byte, off int64) error {
	if len(p) >= chunk.PartSize && f.disk.fragile.Load() {
		f.disk.hang()
	}

	defer f.disk.pad(time.Now())
	return f.File.WriteThrough(p, off)
}

type delayedLog struct {
	vfs.Log
	disk  *delayedDisk
	began atomic.Pointer[time.Time]
}

func (l *delayedLog) Begin(off int64, p []byte) error {
	l.began.Store(new(time.Now()))
	return l.Log.Begin(off, p)
}

func (l *delayedLog) Await() (bool, error) {
	ended, err := l.Log.Await()
	if ended {
		l.disk.pad(*l.began.Load())
	}
	return ended, err
}
