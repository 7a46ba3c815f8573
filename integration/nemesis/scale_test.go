package nemesis

import (
	"context"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/sleep"
)

var scale = flag.Bool("scale", false, "run TestScale and TestSlowDisk, which are measurements and need an idle machine")

func needScale(t *testing.T) {
	t.Helper()
	if !*scale {
		t.Skip("without -scale")
	}
}

const (
	// scaleVolume is the size, in GiB, of a volume that has chunks in all copysets of its range.
	scaleVolume = 256
	// idleSample is how long idle CPU time is measured.
	idleSample = 10 * time.Second
)

// TestScale compares 30 chunkservers with 64 copysets and with over 1,024: idle CPU time, and the
// time until all copysets of a failed chunkserver serve again. Half of the added copysets come
// from the automatic growth of the default pool.
func TestScale(t *testing.T) {
	needScale(t)
	f := startFleet(t, layout{chunkservers: 30, gateways: 1})
	release := f.holdGrowth()
	probes := make(map[chunk.CopysetID]func() error)
	few := f.measure(probes, "default")
	release()
	polltest.AwaitWithin(t, patient, "the default pool to grow", func() bool { return len(f.copysets()) > few.copysets })
	must(t, f.api.CreatePool(t.Context(), client.CreatePoolRequest{Name: "second"}))
	many := f.measure(probes, "default", "second")
	t.Logf("\n%-34s %10d %10d", "copysets", few.copysets, many.copysets)
	t.Logf("\n%-34s %9.2f%% %9.2f%%", "idle CPU, mean chunkserver", few.meanCPU, many.meanCPU)
	t.Logf("\n%-34s %9.2f%% %9.2f%%", "idle CPU, busiest chunkserver", few.maxCPU, many.maxCPU)
	t.Logf("\n%-34s %9.2f%% %9.2f%%", "idle CPU, leader", few.leaderCPU, many.leaderCPU)
	t.Logf("\n%-34s %10v %10v", "failover after a crash", few.crash, many.crash)
	t.Logf("\n%-34s %10v %10v", "  CPU of all processes meanwhile", few.crashCPU, many.crashCPU)
	t.Logf("\n%-34s %10v %10v", "failover after a stall", few.stall, many.stall)
	if few.copysets != 64 || many.copysets < 1024 || len(probes) != many.copysets {
		t.Errorf("the cluster had %d and %d copysets, of which %d were written", few.copysets, many.copysets, len(probes))
	}
	if many.maxCPU >= 1 {
		t.Errorf("an idle chunkserver uses %.2f%% of a core", many.maxCPU)
	}
	if many.stall > few.stall*3/2 {
		t.Errorf("failover takes %v instead of %v", many.stall, few.stall)
	}
	// A crash is detected at once. The rest is CPU time for each copyset, on cores that all processes
	// share here, so its ratio depends on the machine.
	if many.crash > killLimit {
		t.Errorf("failover after a crash takes %v", many.crash)
	}
}

// figures are the measurements of one cluster size.
type figures struct {
	copysets                   int
	meanCPU, maxCPU, leaderCPU float64       // percent of one core
	crash, stall               time.Duration // medians of the failover times
	crashCPU                   time.Duration // median CPU time of all processes during a failover after a crash
}

// holdGrowth keeps the default pool at 64 copysets until release is called. The leader adds no
// range while a gateway that knows only the first one is connected, so the test poses as one.
func (f *fleet) holdGrowth() (release func()) {
	ctx, release := context.WithCancel(f.t.Context())
	done := make(chan struct{})
	f.t.Cleanup(func() { <-done })
	go func() {
		defer close(done)
		hello := wire.Hello{Role: wire.RoleGateway, Session: "old/" + uuid.NewString()}
		for i := 0; sleep.For(ctx, 100*time.Millisecond) == nil; i++ {
			conn, err := wire.Dial(ctx, wire.DialTCP, net.JoinHostPort(f.servers[i%len(f.servers)].address, controlPort), hello, wire.RejectAll{})
			if err != nil {
				continue
			}
			for err = wire.Ask(ctx, conn, wire.KindHeld, wire.Held{Admits: true}, nil); err == nil && sleep.For(ctx, time.Second) == nil; {
				err = wire.Ask(ctx, conn, wire.KindRenew, wire.Renew{}, nil)
			}
			conn.Close()
		}
	}()
	return release
}

// copysets returns the copysets of all pools.
func (f *fleet) copysets() []client.Copyset {
	f.t.Helper()
	reply, err := f.api.ListCopysets(f.t.Context(), client.ListCopysetsRequest{})
	must(f.t, err)
	return reply.Copysets
}

func sameEpochs(a, b []client.Copyset) bool {
	return slices.EqualFunc(a, b, func(a, b client.Copyset) bool { return a.Epoch == b.Epoch })
}

// idOf returns the ID of a chunkserver.
func (f *fleet) idOf(c *process) uint64 {
	f.t.Helper()
	known, err := f.api.ListChunkservers(f.t.Context(), client.ListChunkserversRequest{})
	must(f.t, err)
	return known.Chunkservers[slices.IndexFunc(known.Chunkservers, func(k client.Chunkserver) bool { return k.Address == c.address+":"+chunkPort })].ID
}

// calm waits until all replicas are in sync and no configuration has changed for two seconds. It
// returns the copysets.
func (f *fleet) calm() (copysets []client.Copyset) {
	f.t.Helper()
	polltest.AwaitWithin(f.t, 10*patient, "the configurations to settle", func() bool {
		if copysets != nil {
			time.Sleep(2 * time.Second)
		}
		reply, err := f.api.ListCopysets(f.t.Context(), client.ListCopysetsRequest{})
		same := sameEpochs(copysets, reply.Copysets)
		copysets = reply.Copysets
		return err == nil && same && copysets != nil && f.inSync()
	})
	return copysets
}

// measure adds the probes of a new volume in each pool, and measures the cluster.
func (f *fleet) measure(probes map[chunk.CopysetID]func() error, pools ...string) (m figures) {
	m.copysets = len(f.calm())
	for _, pool := range pools {
		f.addProbes(probes, pool)
	}
	f.calm()

	leader, began := f.leader(), time.Now()
	before := make(map[*process]time.Duration)
	for _, p := range f.processes() {
		before[p] = p.cpuTime()
	}
	time.Sleep(idleSample)
	percent := func(p *process) float64 { return 100 * float64(p.cpuTime()-before[p]) / float64(time.Since(began)) }
	for _, c := range f.chunkservers {
		used := percent(c)
		m.meanCPU, m.maxCPU = m.meanCPU+used/float64(len(f.chunkservers)), max(m.maxCPU, used)
	}
	m.leaderCPU = percent(leader)

	var crashes, stalls, costs []time.Duration
	for _, c := range f.chunkservers[:3] {
		crash, cpu := f.failover(c, probes, c.kill, c.start)
		stall, _ := f.failover(c, probes, func() { c.signal(syscall.SIGSTOP) }, func() { c.signal(syscall.SIGCONT) })
		crashes, stalls, costs = append(crashes, crash), append(stalls, stall), append(costs, cpu)
	}
	f.t.Logf("%d copysets: failover after crashes %v with CPU %v, after stalls %v", m.copysets, crashes, costs, stalls)
	m.crashCPU = percentile(costs, 50).Round(time.Millisecond)
	m.crash, m.stall = percentile(crashes, 50).Round(time.Millisecond), percentile(stalls, 50).Round(time.Millisecond)
	return m
}

// addProbes creates a volume in a pool, and adds a function that writes to it for each of its
// copysets.
func (f *fleet) addProbes(probes map[chunk.CopysetID]func() error, pool string) {
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	file := fmt.Sprint("/", pool, len(probes))
	must(f.t, f.api.CreateFile(ctx, client.CreateFileRequest{User: user, File: file, Size: scaleVolume, PoolSet: pool}))
	listed, err := f.api.ListFile(ctx, client.ListFileRequest{User: user, File: file})
	must(f.t, err)
	var root chunk.VolumeID
	_, err = fmt.Sscanf(listed.FileInfos[0].ID, "%d-", &root)
	must(f.t, err)
	pools, err := f.api.ListPools(ctx, client.ListPoolsRequest{})
	must(f.t, err)
	ranges := pools.Pools[slices.IndexFunc(pools.Pools, func(p client.Pool) bool { return p.Name == pool })].Ranges
	r := chunk.CopysetRange{First: chunk.CopysetID(ranges[len(ranges)-1].First), Count: ranges[len(ranges)-1].Count}
	d := f.open(f.gateways[0], file)
	for index := range uint32(scaleVolume << 30 / chunk.Size) {
		if id := r.Locate(root, index); probes[id] == nil {
			probes[id] = func() error { return d.writeAt(make([]byte, sectorSize), uint64(index)*chunk.Size) }
			must(f.t, probes[id]())
		}
	}
}

// failover returns the time from a chunkserver's failure until each of its copysets has acknowledged
// a write, and the CPU time of the other processes meanwhile.
func (f *fleet) failover(c *process, probes map[chunk.CopysetID]func() error, fail, heal func()) (took, cpu time.Duration) {
	copysets, id := f.calm(), f.idOf(c)
	othersCPU := func() (sum time.Duration) {
		for _, p := range f.processes() {
			if p != c {
				sum += p.cpuTime()
			}
		}
		return sum
	}
	var writes errgroup.Group
	before, began := othersCPU(), time.Now()
	fail()
	for _, set := range copysets {
		if probe := probes[chunk.CopysetID(set.ID)]; probe != nil && slices.ContainsFunc(set.Members, func(m client.CopysetMember) bool { return m.Chunkserver == id }) {
			writes.Go(probe)
		}
	}
	must(f.t, writes.Wait())
	took, cpu = time.Since(began), othersCPU()-before
	heal()
	return took, cpu
}

// cpuTime returns the time for which the process's current threads have run.
func (p *process) cpuTime() (sum time.Duration) {
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", p.cmd.Pid()))
	must(p.t, err)
	for _, thread := range threads {
		text, err := os.ReadFile(thread)
		must(p.t, err)
		ran, err := strconv.ParseInt(strings.Fields(string(text))[0], 10, 64)
		must(p.t, err)
		sum += time.Duration(ran)
	}
	return sum
}
