package modeldrive

import (
	"bytes"
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

func TestMain(m *testing.M) {
	ServeIfChild()
	os.Exit(m.Run())
}

// rate returns the requests per second that a mechanism completes at a queue depth.
func rate(m mechanism, depth int, next func(i int64) (operation, extent)) float64 {
	const total, clientTime = 4000, 50 * time.Microsecond
	var queue []*request
	var now time.Duration
	for i := int64(0); i < total; {
		for ; len(queue) < depth; i++ {
			op, e := next(i)
			queue = append(queue, &request{op: op, extent: e, arrived: now, due: never})
		}
		now = m.schedule(queue, now)
		for _, r := range queue {
			now = min(now, r.due)
		}
		now += clientTime
		queue = slices.DeleteFunc(queue, func(r *request) bool { return r.due <= now })
	}
	return total / now.Seconds()
}

// The rates follow from the parameters.
func TestRates(t *testing.T) {
	const size = 16 << 30
	random := testseed.Rand(t, 0)
	stream := func(op operation) func(int64) (operation, extent) {
		return func(i int64) (operation, extent) { return op, extent{i * 1e6, (i + 1) * 1e6} }
	}
	scattered := func(int64) (operation, extent) {
		from := random.Int64N(size)
		return read, extent{from, from + pageSize}
	}
	log := func(i int64) (operation, extent) {
		return []operation{write, flush}[i%2], extent{i / 2 * pageSize, (i/2 + 1) * pageSize}
	}
	for name, test := range map[string]struct {
		model Model
		depth int
		next  func(int64) (operation, extent)
		want  float64
	}{
		"sequential reads":          {Model{RPM: 7200}, 1, stream(read), 180},
		"sequential writes":         {Model{RPM: 7200}, 8, stream(write), 180},
		"a seek and half a turn":    {Model{RPM: 7200}, 1, scattered, 1000 / (8.2 + 4.2)},
		"one commit per revolution": {Model{RPM: 5400}, 1, log, 2 * 90},
		"SSD, sequential writes":    {Model{Flush: 2 * time.Millisecond}, 8, stream(write), 500},
		"SSD, one commit per flush": {Model{Flush: 4 * time.Millisecond}, 1, log, 2 * 250},
	} {
		m := test.model.mechanism(size, new(Counters))
		if s, ok := m.(*ssd); ok {
			s.random = testseed.Rand(t, 0)
		}
		if got := rate(m, test.depth, test.next); math.Abs(got/test.want-1) > 0.05 {
			t.Errorf("%s: %.0f requests per second, want %.0f", name, got, test.want)
		}
	}
}

func TestContent(t *testing.T) {
	const size = 8 * pageSize
	random := testseed.Rand(t, 0)
	c, want := newContent(size), make([]byte, size)
	for i := range 200 {
		off := random.IntN(size)
		data := bytes.Repeat([]byte{byte(i % 3)}, random.IntN(size-off))
		c.writeAt(data, int64(off))
		copy(want[off:], data)
		got := make([]byte, size-i)
		c.readAt(got, int64(i))
		if !bytes.Equal(got, want[i:]) {
			t.Fatalf("wrong content after write %d", i)
		}
	}
}

func TestSyncReachesTheModel(t *testing.T) {
	d, dir := mounted(t, "ext4")
	must(t, d.Use(Model{RPM: 7200}))
	before, err := d.Counters()
	must(t, err)
	f, err := os.Create(filepath.Join(dir, "file"))
	must(t, err)
	defer f.Close()
	must(t, f.Sync())
	after, err := d.Counters()
	must(t, err)
	if after.Flushes == before.Flushes || after.Busy == before.Busy {
		t.Errorf("a sync changed the counters from %+v to %+v", before, after)
	}
}
