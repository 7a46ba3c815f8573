package nbdrelay

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/internal/sleep"
)

var seeds = flag.Uint64("seeds", 4, "number of histories in TestModel")

const (
	modelSize        = 64 * block
	modelCache       = 24 * block
	modelConnections = 4
	modelWorkers     = 4
	modelSteps       = 150 // of each worker, on each connection
)

// A model runs random requests through a relay with a small cache, and compares each byte that they read.
// The volume reorders the requests, fails writes half way, fails fetches, and loses its connections. Memory
// is scarce now and then.
type model struct {
	t      *testing.T
	seed   uint64
	volume *volume

	reads, failedWrites, failedFetches, lostRequests atomic.Int64
}

func TestModel(t *testing.T) {
	buffer.Spoil(true)
	defer buffer.Spoil(false)

	for seed := range testseed.Range(t, *seeds) {
		passed := t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { (&model{t: t, seed: seed}).run() })
		})
		if !passed {
			t.Fatalf("seed %d: the history has failed", seed)
		}
	}
}

func (m *model) run() {
	fates := rand.New(rand.NewPCG(m.seed, 0))
	var r *rig
	m.volume, r = startVolume(m.t, modelSize, modelCache, nil, func(c call) fate { return m.choose(fates, c) })

	for connection := range uint64(modelConnections) {
		var c client
		if connection%2 == 0 {
			c = r.connect()
		} else {
			c = r.connectSimple()
		}

		m.load(c, connection)
		c.Close(false)
		m.changeBehindRelay(connection)
	}

	isClientsRead := func(c call) bool { return c.command == cmdRead && !c.isFetch() }
	for event, count := range map[string]int64{
		"hit":          m.reads.Load() - int64(m.volume.count(isClientsRead)),
		"failed write": m.failedWrites.Load(),
		"failed fetch": m.failedFetches.Load(),
		"lost request": m.lostRequests.Load(),
	} {
		if count <= 0 {
			m.t.Errorf("no %s has occurred", event)
		}
	}
}

func (m *model) choose(random *rand.Rand, c call) fate {
	wait := func() time.Duration {
		if random.IntN(10) == 0 {
			return time.Duration(random.Int64N(int64(300 * time.Millisecond)))
		}
		return 10*time.Millisecond + time.Duration(random.Int64N(int64(20*time.Millisecond)))
	}
	f := fate{before: wait(), after: wait()}

	unlucky := random.IntN(8) == 0
	switch {
	case unlucky && c.isFetch():
		f.fails = true
		m.failedFetches.Add(1)
	case unlucky && c.command == cmdWrite:
		f.fails = true
		m.failedWrites.Add(1)
	}
	return f
}

// load runs the workers of one connection. The first one to finish ends that connection under the others.
func (m *model) load(c client, connection uint64) {
	ctx, stop := context.WithCancel(m.t.Context())
	var squeezing sync.WaitGroup
	defer squeezing.Wait()
	defer stop()
	squeezing.Go(func() { squeeze(ctx) })

	var workers sync.WaitGroup
	for worker := range uint64(modelWorkers) {
		workers.Go(func() {
			m.work(c, rand.New(rand.NewPCG(m.seed, 1+connection*modelWorkers+worker)))

			m.volume.mu.Lock()
			defer m.volume.mu.Unlock()
			m.volume.fence()
		})
	}
	workers.Wait()
}

// squeeze makes memory scarce for a moment around every fourth check of a new session, so that fetches are in flight.
func squeeze(ctx context.Context) {
	const moment = 2 * time.Millisecond
	defer buffer.SetScarce(false)

	for wait := 4*watchPeriod - moment/2; sleep.For(ctx, wait) == nil; wait = 4*watchPeriod - moment {
		buffer.SetScarce(true)
		time.Sleep(moment)
		buffer.SetScarce(false)
	}
}

func (m *model) work(c client, random *rand.Rand) {
	for range modelSteps {
		err := m.step(c, random)
		if errors.Is(err, nbd.ErrShutdown) {
			m.lostRequests.Add(1)
			return
		}
		time.Sleep(time.Duration(random.Int64N(int64(10 * time.Millisecond))))
	}
}

// step sends one request. All workers stay in a window that wanders with the time, so that their requests overlap.
func (m *model) step(c client, random *rand.Rand) error {
	const window, longest = 16 * block, 3 * block
	ctx := m.t.Context()

	length := 1 + random.Int64N(2*page)
	if random.IntN(6) == 0 {
		length = random.Int64N(longest) | 1 // an odd length tells a read from a fetch
	}
	offset := (time.Now().UnixMilli()/200*block + random.Int64N(window)) % (modelSize - length + 1)

	switch kind := random.IntN(100); {
	case kind < 8:
		return c.WriteAt(ctx, randomBytes(random, length), offset)
	case kind < 10:
		return c.Discard(ctx, offset, length)
	case kind < 12:
		return c.Zero(ctx, offset, length, true)
	case kind < 13: // more blocks than the cache has
		return c.Discard(ctx, offset%(modelSize-2*modelCache), 2*modelCache)
	case kind < 15:
		return c.WriteAt(ctx, randomBytes(random, window), min(offset, modelSize-window))
	case kind < 18:
		return c.Flush(ctx)
	}

	err := m.volume.read(m.t, c, offset, length)
	if err == nil {
		m.reads.Add(1)
	} else if !errors.Is(err, nbd.ErrShutdown) {
		m.t.Errorf("the read of %d bytes at %d has failed: %v", length, offset, err)
	}
	return err
}

// changeBehindRelay stands for the writes whose replies were lost with the connection.
func (m *model) changeBehindRelay(connection uint64) {
	content := randomBytes(rand.New(rand.NewPCG(m.seed, ^connection)), modelSize)

	m.volume.mu.Lock()
	defer m.volume.mu.Unlock()
	m.volume.changeLocked(content, 0)
}

func randomBytes(random *rand.Rand, n int64) []byte {
	var key [32]byte
	bigEndian.PutUint64(key[:], random.Uint64())

	p := make([]byte, n)
	_, _ = rand.NewChaCha8(key).Read(p)
	return p
}
