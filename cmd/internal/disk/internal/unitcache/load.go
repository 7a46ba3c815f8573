package unitcache

import (
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
)

const (
	// maxLoads limits the loads in progress, and thus their buffers. A read that would exceed it bypasses the cache.
	maxLoads = 256

	// maxPrefetches is the number of loads in progress at which no prefetch starts.
	maxPrefetches = 64

	// These limit the loads that use a CPU or open files. The job's reads have their own workers, so that they do not
	// queue behind prefetches.
	readWorkers     = 8
	prefetchWorkers = 4
)

// A load is an attempt to bring a unit into the cache, or to confirm its cached file.
type load struct {
	index      int64
	isPrefetch bool
	mayStore   bool // false if only a file that is already cached can help
	began      time.Time

	done   chan struct{}
	result *content // nil after a failure; set under Cache.mu, before done is closed
}

// prefetchLocked starts as many of the plan's prefetches as the link allows.
func (c *Cache) prefetchLocked() {
	isUseless := c.ctx.Err() != nil || c.stores.isFailing()
	if isUseless || c.options.Striped {
		return
	}

	isMissing := func(index int64) bool { return c.units[index] == nil && c.lengthOf(index) > 0 }
	for c.loads < maxPrefetches && c.link.hasRoom() {
		index, ok := c.plan.next(isMissing)
		if !ok {
			return
		}
		c.link.beginPrefetch(c.kindOf(index))
		c.startLocked(c.unitLocked(index), &load{index: index, isPrefetch: true})
	}
}

// lengthOf returns the length of a unit, which is 0 beyond the volume's end.
func (c *Cache) lengthOf(index int64) int {
	return int(min(max(c.options.Size-index*unitSize, 0), unitSize))
}

func (c *Cache) kindOf(index int64) kind {
	if _, isListed := c.hints[index]; isListed {
		return comparison
	}
	return transfer
}

// startLocked runs a load in the background, so that a read can abandon it without canceling its fetch.
func (c *Cache) startLocked(u *unit, l *load) {
	l.began, l.done, l.mayStore = time.Now(), make(chan struct{}), c.stores.allowAttempt()
	u.load = l
	c.loads++

	c.loaders.Go(func() {
		result := c.run(l)

		c.mu.Lock()
		defer c.mu.Unlock()
		l.result, u.content, u.load = result, result, nil
		if result == nil && u.isUsed {
			u.penalty = unitSize
		}
		close(l.done)

		c.loads--
		if l.isPrefetch {
			c.link.endPrefetch(c.kindOf(l.index))
		}
		c.prefetchLocked()
	})
}

// run returns the unit's content, or nil after a failure.
func (c *Cache) run(l *load) *content {
	hint, length := c.hints[l.index], c.lengthOf(l.index)
	if !c.files.touch(hint, length) {
		return c.download(l)
	}

	// A waiting read gains from a verification during the round trip. Prefetches overlap each other anyway,
	// so they wait for the reply, and hash no file that is out of date.
	verify := sync.OnceValue(func() *content {
		return c.work(l, func() *content { return c.files.verify(hint, length) })
	})
	if !l.isPrefetch {
		c.loaders.Go(func() { verify() })
		defer verify() // the load must count toward maxLoads until the verification has ended
	}

	data, same := c.fetch(l, &hint)
	if !same {
		return c.store(l, data)
	}
	if verified := verify(); verified != nil {
		return verified
	}
	return c.download(l)
}

// download fetches and stores a unit that has no usable file.
func (c *Cache) download(l *load) *content {
	if !l.mayStore || c.ctx.Err() != nil {
		return nil
	}
	data, _ := c.fetch(l, nil)
	return c.store(l, data)
}

// fetch requests a unit, and measures the link. After a failure, it returns neither data nor same.
func (c *Cache) fetch(l *load, have *hash) (data []byte, same bool) {
	began, length := time.Now(), c.lengthOf(l.index)
	data, same, err := c.source.Fetch(c.ctx, l.index*unitSize, int64(length), have)
	latency := time.Since(began)
	isComplete := same || len(data) == length
	hasPayload := len(data) == length && !isZero(data)

	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil || !isComplete {
		c.link.fail()
		return nil, false
	}

	c.link.measure(latency)
	if l.isPrefetch {
		c.link.adapt(c.kindOf(l.index), latency, hasPayload)
	}
	return data, same
}

// store caches the data of a fetch, if there is any, and releases its buffer.
func (c *Cache) store(l *load, data []byte) *content {
	if len(data) == 0 {
		return nil
	}
	defer buffer.Give(data)
	if isZero(data) {
		return zeroContent
	}

	stored := c.work(l, func() *content { return c.files.write(data) })

	c.mu.Lock()
	defer c.mu.Unlock()
	c.stores.record(stored != nil)
	return stored
}

// work runs the local step of a load when a worker is free, unless the cache is closing.
func (c *Cache) work(l *load, step func() *content) *content {
	workers := c.readWorkers
	if l.isPrefetch {
		workers = c.prefetchWorkers
	}
	workers <- struct{}{}
	defer func() { <-workers }()

	if c.ctx.Err() != nil {
		return nil
	}
	return step()
}

const (
	// maxStoreFailures is the number of consecutive failures after which the directory counts as unwritable.
	// A single failure may concern only one file.
	maxStoreFailures = 3

	// storeRetryInterval is the time between attempts to store a unit in an unwritable directory.
	storeRetryInterval = 2 * time.Second
)

// storeHealth keeps the cache from fetching units that it cannot store.
type storeHealth struct {
	failures    int // consecutive
	lastAttempt time.Time
}

func (h *storeHealth) isFailing() bool { return h.failures >= maxStoreFailures }

// allowAttempt reports whether a load may try to store a unit now, and records the attempt.
func (h *storeHealth) allowAttempt() bool {
	if h.isFailing() && time.Since(h.lastAttempt) < storeRetryInterval {
		return false
	}
	h.lastAttempt = time.Now()
	return true
}

func (h *storeHealth) record(succeeded bool) {
	h.failures++
	if succeeded {
		h.failures = 0
	}
}
