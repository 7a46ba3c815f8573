package nemesis

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/internal/modeldrive"
)

var (
	forgetClusters = flag.Int("forget-clusters", 4, "number of clusters in TestForgetfulDrives; -parallel runs them side by side")
	forgetFailures = flag.Int("forget-failures", 40, "total number of power failures of those clusters")
)

// All three machines lose power, and the drives of some lose their last flushed writes. After at most the commands that
// doctor prints, I/O resumes and the replicas are identical. Every later write reads back through each node. An older
// block reads back too, or else it fails and doctor names it.
func TestForgetfulDrives(t *testing.T) {
	needLong(t)
	needNamespaces(t)
	results := &outcomes{counts: make(map[string]int)}
	t.Cleanup(func() { t.Log(results) })
	var begun atomic.Int64
	for n := range *forgetClusters {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			t.Parallel()
			kind := *seed + uint64(n)
			f := startForgetfulFleet(t, []int{3, 3, 2}[kind%3], kind%4 == 3)
			rng := rand.New(rand.NewPCG(*seed, uint64(n)))
			for int(begun.Add(1)) <= *forgetFailures {
				f.play(randomBlackout(rng), rng, results)
			}
		})
	}
}

// A blackout is a power failure of all machines.
type blackout struct {
	forgetful []int // the machines whose drives lose writes
	window    time.Duration
	share     float64 // see modeldrive.Loss
	late      int     // the machine that boots late, or -1
}

func randomBlackout(rng *rand.Rand) blackout {
	const shortest, longest = 100 * time.Millisecond, 5 * time.Second
	return blackout{
		forgetful: rng.Perm(3)[:1+rng.IntN(3)],
		window:    time.Duration(float64(shortest) * math.Pow(float64(longest/shortest), rng.Float64())),
		share:     []float64{1, 1, 1, 0.02, 0.1, 0.5}[rng.IntN(6)],
		late:      max(-1, rng.IntN(9)-6),
	}
}

func (b blackout) inOrder() bool { return b.share == 1 }

// outcomes counts how the blackouts of all clusters have ended.
type outcomes struct {
	mu     sync.Mutex
	counts map[string]int
}

func (o *outcomes) add(outcome string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.counts[outcome]++
}

func (o *outcomes) String() string {
	var table strings.Builder
	for _, outcome := range slices.Sorted(maps.Keys(o.counts)) {
		fmt.Fprintf(&table, "\n%4d %s", o.counts[outcome], outcome)
	}
	return table.String()
}

// A forgetfulFleet is three nodes on drives that report their flushes early.
type forgetfulFleet struct {
	*fleet
	replicas int
	drives   []*modeldrive.Drive
	blocks   *blockLog
	remedies map[string]bool // those that the current blackout has needed
}

// startForgetfulFleet starts the nodes. With oneDrive, each has its metadata on its data drive.
func startForgetfulFleet(t *testing.T, replicas int, oneDrive bool) *forgetfulFleet {
	f := &forgetfulFleet{replicas: replicas, blocks: new(blockLog)}
	f.fleet = startFleet(t, layout{nodes: true, prepare: func(p *process) {
		store := filepath.Join(p.dir, "chunkserver")
		mountPoint := store
		if oneDrive {
			mountPoint = p.dir
		}
		d, err := modeldrive.Mount(t.Context(), mountPoint, "ext4", smallDisk)
		must(t, err)
		t.Cleanup(func() {
			p.kill()
			must(t, d.Close())
		})
		must(t, d.MakeForgetful())
		f.drives = append(f.drives, d)

		small := filepath.Join(t.TempDir(), "store")
		must(t, integration.BeginSmall(small))
		must(t, tool("", "cp", "-a", small+"/.", store))
		must(t, tool("", "sync", "-f", store))
		p.args = append(p.args, "--reconnect-time=1s")
		p.env = []string{"GOMAXPROCS=1", "GOGC=400"} // many clusters share the CPU
	}})
	f.servers[0].args = slices.DeleteFunc(f.servers[0].args, func(arg string) bool { return arg == "--bootstrap=true" })

	f.createVolume(stampsVolume)
	f.awaitRecovery()
	if replicas != 3 {
		must(t, f.shell(fmt.Sprintf("localsnap pool set default --replicas %d --confirm --wait", replicas)))
	}
	f.withDisk(0, func(d *disk) { must(t, f.blocks.writeAll(d, func(int) bool { return true })) })
	must(t, f.shell("localsnap cluster backup BACKUP"))
	return f
}

// play plays one blackout, and records its outcome.
func (f *forgetfulFleet) play(b blackout, rng *rand.Rand, results *outcomes) {
	f.t.Logf("%s: blackout %+v", time.Now().Format(time.TimeOnly), b)
	f.remedies = make(map[string]bool)
	result := "FAILED"
	defer func() {
		outcome := fmt.Sprintf("%d replicas, %d forgetful, in order: %t; commands: %v; %s",
			f.replicas, len(b.forgetful), b.inOrder(), slices.Sorted(maps.Keys(f.remedies)), result)
		f.t.Log("outcome:", outcome)
		results.add(outcome)
	}()

	at := f.loadUntilBlackout(b, rng)
	if len(b.forgetful) >= f.replicas-1 { // the copysets can resume without an honest drive
		f.blocks.mayLoseSince(at.Add(-b.window))
	}
	f.cyclePower(b, at, rng)
	f.boot(b.late)
	f.awaitRecovery()

	cost := f.checkOldBlocks(b)
	f.discardUnreadable()
	f.checkNewWrites(cost.unreadable, rng)
	f.awaitRecovery()
	f.verify()
	f.checkBlame(b)
	result = cost.String()
}

// loadUntilBlackout writes for longer than the drives can forget, and then kills the nodes. It returns when that was.
func (f *forgetfulFleet) loadUntilBlackout(b blackout, rng *rand.Rand) (at time.Time) {
	f.withDisk(rng.IntN(3), func(d *disk) {
		// The deletion of a snapshot makes each store take a checkpoint within five seconds.
		name := fmt.Sprint("s", rng.Uint32())
		f.snapshot(stampsVolume, name)
		must(f.t, f.blocks.writeAll(d, func(block int) bool { return isHot(block) && rng.IntN(4) == 0 }))
		f.removeSnapshot(stampsVolume, name)

		duration := b.window + time.Duration(rng.Int64N(int64(3*time.Second)))
		for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
			must(f.t, f.blocks.write(d, randomHotBlock(rng)))
		}

		var inFlight sync.WaitGroup
		defer inFlight.Wait()
		inFlight.Go(func() { _ = f.blocks.writeAll(d, isHot) })
		time.Sleep(time.Duration(rng.Int64N(int64(10 * time.Millisecond))))
		for _, n := range f.servers {
			n.signal(syscall.SIGKILL)
		}
		at = time.Now()
	})
	for _, n := range f.servers {
		n.kill()
	}
	return at
}

// cyclePower gives each drive the state in which the blackout leaves it.
func (f *forgetfulFleet) cyclePower(b blackout, at time.Time, rng *rand.Rand) {
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	for i, d := range f.drives {
		loss := modeldrive.Loss{At: time.Now()}
		if slices.Contains(b.forgetful, i) {
			loss = modeldrive.Loss{At: at, Window: b.window, Share: b.share, Seed: rng.Uint64()}
		}
		must(f.t, d.CyclePower(ctx, loss))
	}
}

// boot starts the nodes. Until the late one starts, a client writes whatever the others accept.
func (f *forgetfulFleet) boot(late int) {
	for i, n := range f.servers {
		if i != late {
			n.start()
		}
	}
	if late < 0 {
		return
	}

	ctx, cancel := context.WithTimeout(f.t.Context(), 10*time.Second)
	defer cancel()
	for written := false; !written && ctx.Err() == nil; time.Sleep(time.Second / 4) {
		if d, err := openDisk(socket(f.servers[(late+1)%3]), stampsVolume); err == nil {
			context.AfterFunc(ctx, d.close)
			written = f.blocks.writeAll(d, func(block int) bool { return isHot(block) && block%3 == 0 }) == nil
			d.close()
		}
	}
	f.servers[late].start()
}

// withDisk opens the volume on a node while use runs. Requests fail if that takes too long.
func (f *forgetfulFleet) withDisk(node int, use func(*disk)) {
	d := f.open(f.servers[node], stampsVolume)
	defer d.close()
	defer time.AfterFunc(2*patient, d.close).Stop()
	use(d)
}

// checkOldBlocks reads all blocks after a blackout.
func (f *forgetfulFleet) checkOldBlocks(b blackout) (cost blockLoss) {
	read := func(d *disk) {
		var err error
		cost, err = f.blocks.readAll(d)
		must(f.t, err)
	}
	f.withDisk(0, read)
	if len(cost.unreadable) == 0 {
		return cost
	}

	if b.inOrder() || len(b.forgetful) < f.replicas-1 {
		f.t.Fatalf("blocks %v are unreadable, although a replica had them intact", cost.unreadable)
	}
	f.awaitReportOf(cost.unreadable)
	if f.acceptOlderBlocks() {
		f.blocks.mayBeZero(cost.unreadable)
		forgotten := cost.forgotten
		f.withDisk(0, read)
		cost.forgotten = cost.forgotten || forgotten
	}
	return cost
}

// checkNewWrites overwrites the unreadable blocks and some others, and reads all blocks through each node.
func (f *forgetfulFleet) checkNewWrites(unreadable []int, rng *rand.Rand) {
	selected := func(block int) bool {
		lost := slices.Contains(unreadable, block) || f.blocks.isZero(block)
		return lost || isHot(block) && rng.IntN(2) == 0
	}
	for node := range f.servers {
		f.withDisk(node, func(d *disk) {
			if node == 0 {
				must(f.t, f.blocks.writeAll(d, selected))
			}
			if cost, err := f.blocks.readAll(d); err != nil || len(cost.unreadable) > 0 {
				f.t.Fatalf("after the recovery, node %d cannot read blocks %v: %v", node+1, cost.unreadable, err)
			}
		})
	}
}
