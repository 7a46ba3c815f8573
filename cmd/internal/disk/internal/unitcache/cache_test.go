package unitcache

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const roundTrip = 25 * time.Millisecond

// virtual runs a test in virtual time, with a cache that never evicts.
func virtual(t *testing.T, test func(t *testing.T, r *runner)) {
	synctest.Test(t, func(t *testing.T) {
		r := newRunner(t, 4<<30)
		r.roundTrip = roundTrip
		test(t, r)
	})
}

func stall(ctx context.Context, _ int64) error {
	<-ctx.Done()
	time.Sleep(time.Millisecond)
	return ctx.Err()
}

func TestWarmJobTransfersOnlyChanges(t *testing.T) {
	virtual(t, func(t *testing.T, r *runner) {
		if _, cold := r.job(0, 200, isolated); cold.fetches != 200 {
			t.Errorf("isolated reads have caused %+v", cold)
		}

		r.versions[7*isolated] = 1
		elapsed, warm := r.job(0, 200, isolated)
		if want := (traffic{fetches: 200, transfers: 1, peak: warm.peak}); warm != want || elapsed > 8*roundTrip {
			t.Errorf("%+v in %v", warm, elapsed)
		}
		if warm.peak > maxPrefetches+1 {
			t.Errorf("peak of %d", warm.peak)
		}
	})
}

func TestShortJobsKeepTheList(t *testing.T) {
	virtual(t, func(t *testing.T, r *runner) {
		r.job(0, 100, isolated)
		r.job(0, 1, 1)
		if elapsed, _ := r.job(0, 100, isolated); elapsed > 8*roundTrip {
			t.Errorf("the order is lost: %v", elapsed)
		}

		r.options.Size = unitSize
		for count := range int64(4) {
			r.job(0, count%2, 1)
		}
		r.options.Size = 1 << 40
		if _, got := r.job(0, 100, isolated); got.transfers > 0 {
			t.Errorf("hashes are lost: %+v", got)
		}
	})
}

func TestUsersShareNothing(t *testing.T) {
	virtual(t, func(t *testing.T, r *runner) {
		r.job(0, 5, isolated)
		before := len(r.files())
		r.options.User = "other"
		if _, got := r.job(0, 5, isolated); got.transfers != 5 || len(r.files()) != before+6 {
			t.Errorf("%+v, with the files %v", got, r.files())
		}
	})
}

func TestStriped(t *testing.T) {
	virtual(t, func(t *testing.T, r *runner) {
		r.options.Striped = true
		r.job(0, 40, 1)
		if _, got := r.job(0, 20, 1); got != (traffic{fetches: 20, peak: 1}) {
			t.Errorf("%+v", got)
		}
	})
}

func TestLargeReadTakesOneRoundTrip(t *testing.T) {
	virtual(t, func(t *testing.T, r *runner) {
		began := time.Now()
		r.read(r.open(), 1, 32<<20)
		if elapsed := time.Since(began); elapsed >= 2*roundTrip {
			t.Error(elapsed)
		}
	})
}

func TestStalledFetches(t *testing.T) {
	virtual(t, func(t *testing.T, r *runner) {
		r.job(0, initialWindow, isolated)
		r.fault = stall
		c := r.open()
		if elapsed := r.scan(c, 0, initialWindow, isolated); elapsed > minStallTimeout+initialWindow*roundTrip {
			t.Errorf("the reads have waited for %v", elapsed)
		}

		r.scan(c, 1, 2*maxLoads, isolated)
		if got := r.takeTraffic(); got.peak > maxLoads || got.readBytes != (initialWindow+2*maxLoads)*4096 {
			t.Errorf("%+v", got)
		}
	})
}

func TestReplayResumesAfterOutage(t *testing.T) {
	virtual(t, func(t *testing.T, r *runner) {
		r.job(0, 100, isolated)
		r.fault = failEach(1)
		c := r.open()
		time.Sleep(time.Minute)
		r.scan(c, 0, 2, isolated)

		r.locked(func() { r.fault = nil })
		if elapsed := r.scan(c, 0, 100, isolated); elapsed > 15*roundTrip {
			t.Error(elapsed)
		}

		r.read(c, 0, unitSize) // pays the penalty
		r.takeTraffic()
		r.read(c, 0, unitSize)
		if got := r.takeTraffic(); got.readBytes > 0 {
			t.Errorf("the failed unit stays uncached: %+v", got)
		}
	})
}

func TestClose(t *testing.T) {
	virtual(t, func(t *testing.T, r *runner) {
		r.fault = stall
		c := r.open()
		go r.read(c, unitSize-5, 10)
		synctest.Wait()

		c.Close()
		r.locked(func() {
			if r.traffic.inFlight > 0 {
				t.Error("a fetch has outlasted Close")
			}
		})
		r.read(c, 1<<30, 7)
		synctest.Wait()
		if got := r.takeTraffic(); got.readBytes != 17 {
			t.Errorf("%+v", got)
		}
	})
}

func TestUnwritableCache(t *testing.T) {
	virtual(t, func(t *testing.T, r *runner) {
		r.dir.Evict(1)
		c := r.open()
		r.scan(c, 0, 400, 1)
		if got := r.takeTraffic(); got.transfers > 25 {
			t.Errorf("%+v", got)
		}

		time.Sleep(time.Minute)
		if elapsed := r.scan(c, 1024, 64, 1); elapsed > 15*roundTrip {
			t.Errorf("the cache has not recovered: %v", elapsed)
		}
	})
}

func TestSmallCacheFetchesLittle(t *testing.T) {
	r := newRunner(t, 4*unitSize)
	c := r.open()
	for range 30 {
		r.scan(c, 0, 20, 1)
	}
	if got := r.takeTraffic(); got.transfers > 25 {
		t.Errorf("%+v", got)
	}
}

func TestWrongReplay(t *testing.T) {
	virtual(t, func(t *testing.T, r *runner) {
		alone, _ := r.job(1<<20, 64, 1)

		wrong := list{used: 5000, replayed: 5000}
		for index := range int64(wrong.used) {
			r.versions[index] = -1
			wrong.entries = append(wrong.entries, entry{index: index})
		}
		files := newFiles(r.dir, r.options)
		files.writeList(wrong)

		c := r.open()
		if elapsed := r.scan(c, 1<<20, 64, 1); elapsed > alone+3*roundTrip {
			t.Errorf("%v instead of %v", elapsed, alone)
		}
		time.Sleep(time.Minute)
		if got := r.takeTraffic(); got.fetches > initialLead+2*zoneUnits {
			t.Errorf("%+v", got)
		}
	})
}

// TestLinks checks that a cold scan fills each link, and that its prefetches delay another read only briefly.
func TestLinks(t *testing.T) {
	tier.Full(t)
	const units = 240
	for _, rate := range []float64{10e6, 100e6, 1e9, 10e9} {
		for _, trip := range []time.Duration{500 * time.Microsecond, roundTrip, 4 * roundTrip} {
			t.Run(fmt.Sprint(rate/1e6, "Mbit,", trip), func(t *testing.T) {
				virtual(t, func(t *testing.T, r *runner) {
					r.rate, r.roundTrip = rate, trip
					perUnit := time.Duration(8 * unitSize / rate * 1e9)
					ideal := units * max(perUnit, trip/maxPrefetches)

					c := r.open()
					elapsed := r.scan(c, 0, units, 1)
					latency := r.scan(c, 1<<20, 1, 1)
					t.Logf("%v for an ideal of %v; another read takes %v", elapsed, ideal, latency)
					if elapsed > ideal*5/4+8*trip+queueAllowance {
						t.Error("the scan is slow")
					}
					if latency > 3*trip+5*perUnit+2*queueAllowance {
						t.Error("the other read is slow")
					}
					if got := r.takeTraffic(); got.readBytes > 0 {
						t.Errorf("a slow fetch has counted as stalled: %+v", got)
					}
				})
			})
		}
	}
}

func TestMemoryAndListAreBounded(t *testing.T) {
	tier.Full(t)
	r := newRunner(t, 1<<30)
	c := r.open()
	c.loads = maxLoads // so that no load starts
	for i := range int64(maxUnits + 100) {
		c.useLocked(i*isolated, 1).content = zeroContent
	}
	if max(len(c.units), len(c.order)) > maxUnits || len(c.plan.uses) > maxZones {
		t.Error("the state exceeds its bounds")
	}

	var old list
	for i := range int64(1000) {
		old.entries = append(old.entries, entry{i*isolated + 1, hash{1}})
	}
	if got := len(old.updated(c.results()).entries); got != maxUnits {
		t.Errorf("the list has length %d", got)
	}
}

func TestCorruptLists(t *testing.T) {
	r := newRunner(t, 1<<30)
	files := newFiles(r.dir, r.options)
	for _, size := range []int{0, 7, 8, 50, 2 * maxUnits * entrySize} {
		check(t, r.dir.Put(files.listName, append([]byte(listMagic), bytes.Repeat([]byte{0xff}, size)...)))
		if got := len(files.readList().entries); got > maxUnits {
			t.Errorf("the list has length %d", got)
		}
		r.job(0, 2, isolated)
	}
}

func TestKilledJob(t *testing.T) {
	const variable = "UNITCACHE_TEST_KILLED"
	if path := os.Getenv(variable); path != "" {
		r := &runner{t: t, path: path, options: Options{Size: 1 << 30}}
		r.openDir(1 << 30)
		r.scan(r.open(), 0, 100, 1)
		check(t, unix.Kill(os.Getpid(), unix.SIGKILL)) // while prefetches write their files
	}

	r := newRunner(t, 1<<30)
	r.options = Options{Size: 1 << 30}
	r.job(0, 10, isolated)
	killed := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestKilledJob$")
	killed.Env = append(os.Environ(), variable+"="+r.path)
	if output, err := killed.CombinedOutput(); fmt.Sprint(err) != "signal: killed" {
		t.Fatalf("%v: %s", err, output)
	}

	if _, got := r.job(0, 10, isolated); got.transfers > 0 {
		t.Errorf("the list is lost: %+v", got)
	}
	r.read(r.open(), 16<<20, 32<<20)
}
