package nbdrelay

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const (
	mib       = 1 << 20
	cacheSize = 32 * mib
)

// link returns the fates of a link of 1 Gbit/s.
func link(roundTrip time.Duration) func(call) fate {
	const perByte = 8 * time.Nanosecond
	var free time.Time // when the link has sent all earlier replies

	return func(c call) fate {
		backlog := max(0, time.Until(free)) + time.Duration(c.Length)*perByte
		free = time.Now().Add(backlog)
		return fate{before: roundTrip + backlog}
	}
}

// readFiles reads a range as a program reads small files, and returns the time that it has taken.
func readFiles(t *testing.T, v *volume, c client, offset, length int64) time.Duration {
	t.Helper()
	const fileSize = 2 * page

	began := time.Now()
	for at := offset; at < offset+length; at += fileSize {
		v.mustRead(t, c, at, fileSize)
	}
	return time.Since(began)
}

func TestDenseReadsShareRoundTrips(t *testing.T) {
	tier.Full(t)
	const size, roundTrip = 32 * mib, 25 * time.Millisecond

	synctest.Test(t, func(t *testing.T) {
		v, r := startVolume(t, size, cacheSize, nil, link(roundTrip))
		trips := readFiles(t, v, r.connect(), 0, size) / roundTrip

		if fetched := v.count(call.isFetch) * block; trips > 64 || fetched > size {
			t.Errorf("4,096 reads have taken %d round trips, and have fetched %d MiB", trips, fetched/mib)
		}
	})
}

// On a near link, a database's reads are too far apart to pay for the blocks between them.
func TestScatteredReadsFetchLittle(t *testing.T) {
	tier.Full(t)
	const size, reads = 144 * mib, 400

	synctest.Test(t, func(t *testing.T) {
		v, r := startVolume(t, size, cacheSize, nil, link(500*time.Microsecond))
		c, random := r.connect(), testseed.Rand(t, 0)
		for range reads {
			v.mustRead(t, c, random.Int64N(size/page-1)*page, 2*page)
		}

		if fetched := v.count(call.isFetch) * block; fetched > 7*mib {
			t.Errorf("the relay has fetched %d MiB", fetched/mib)
		}
	})
}

func TestKernelsReadAheadIsNotDuplicated(t *testing.T) {
	tier.Full(t)
	const size = 64 * mib

	synctest.Test(t, func(t *testing.T) {
		v, r := startVolume(t, size, cacheSize, nil, link(25*time.Millisecond))
		c := r.connect()
		for offset := int64(0); offset < size; offset += mib {
			v.mustRead(t, c, offset, mib)
		}

		if fetches := v.count(call.isFetch); fetches > 0 {
			t.Errorf("the relay has sent %d fetches", fetches)
		}
	})
}

func TestReadsWithoutFetches(t *testing.T) {
	for name, c := range map[string]struct {
		cacheSize, length int64
	}{
		"no cache":    {0, mib},
		"first block": {cacheSize, block},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				v, r := startVolume(t, mib, c.cacheSize, nil, link(time.Millisecond))
				readFiles(t, v, r.connect(), 0, c.length)

				if fetches := v.count(call.isFetch); fetches > 0 {
					t.Errorf("the relay has sent %d fetches", fetches)
				}
			})
		})
	}
}

func TestLastBlockIsPartial(t *testing.T) {
	const size = 15*block + 2*page

	synctest.Test(t, func(t *testing.T) {
		v, r := startVolume(t, size, cacheSize, nil, link(25*time.Millisecond))
		c := r.connectSimple()
		defer c.Close(false)
		readFiles(t, v, c, 0, size)

		for _, offset := range []int64{size - 1, 1<<63 - 1, -page} {
			if _, err := c.Read(t.Context(), offset, page); !errors.Is(err, errInjected) {
				t.Errorf("the read at %d has returned %v, want the server's refusal", offset, err)
			}
		}
	})
}

func TestBlockStatusPasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r := startVolume(t, mib, cacheSize, nil, link(time.Millisecond))

		extents, err := r.connect().Extents(t.Context(), 0, mib, nbd.MaxExtents)
		if err != nil || len(extents) != 1 || extents[0].Length != mib {
			t.Errorf("got %v, %v", extents, err)
		}
	})
}

func TestReadsOutliveBadFetches(t *testing.T) {
	const roundTrip, length = 5 * time.Millisecond, 4 * mib
	const reads = length / (2 * page)

	for name, bad := range map[string]fate{"failed": {before: roundTrip, fails: true}, "stalled": {before: time.Hour}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				v, r := startVolume(t, length, cacheSize, nil, func(c call) fate {
					if c.isFetch() {
						return bad
					}
					return fate{before: roundTrip}
				})
				c := r.connect()

				if elapsed := readFiles(t, v, c, 0, length); elapsed != reads*roundTrip || v.count(call.isFetch) == 0 {
					t.Errorf("%d reads beside %d fetches have taken %v", reads, v.count(call.isFetch), elapsed)
				}
				time.Sleep(2 * stallLimit)
				v.mustRead(t, c, 0, page)
			})
		})
	}
}

func TestFetchOvertakesRead(t *testing.T) {
	const slowRead = block + 8*page

	synctest.Test(t, func(t *testing.T) {
		v, r := startVolume(t, mib, cacheSize, nil, func(c call) fate {
			if c.Offset == slowRead {
				return fate{before: time.Minute}
			}
			return fate{before: time.Millisecond}
		})
		c := r.connectSimple()
		defer c.Close(false)
		v.mustRead(t, c, block, page)

		if elapsed := readFiles(t, v, c, slowRead, page); elapsed != time.Millisecond {
			t.Errorf("the read has taken %v", elapsed)
		}
		time.Sleep(time.Hour) // the client would notice a second reply
		v.mustRead(t, c, 0, page)
	})
}

// This server has memory for only one block, so it reads no request while a fetch is stalled.
func TestStalledFetchEndsItsConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stalls := true
		v, r := startVolume(t, mib, cacheSize, nbd.NewMemory(512<<10), func(c call) fate {
			if c.isFetch() && stalls {
				return fate{before: time.Hour}
			}
			return fate{before: time.Millisecond}
		})

		first, began := r.connect(), time.Now()
		var err error
		for offset := int64(block); offset < mib && err == nil; offset += 4 * page {
			err = v.read(t, first, offset, page)
		}
		if waited := time.Since(began); !errors.Is(err, nbd.ErrShutdown) || waited > stallLimit+2*watchPeriod {
			t.Fatalf("after %v, a read has returned %v, want a hangup", waited, err)
		}

		second := r.connect()
		time.Sleep(stallPause / 2) // the server may still start requests of the first connection
		fetches := v.count(call.isFetch)
		readFiles(t, v, second, 0, mib)
		if more := v.count(call.isFetch) - fetches; more > 0 {
			t.Errorf("the next connection has sent %d fetches", more)
		}

		time.Sleep(stallPause)
		stalls = false
		readFiles(t, v, second, 0, mib)
		if v.count(call.isFetch) == fetches {
			t.Error("the fetches have not resumed")
		}
	})
}

func TestScarceMemoryEmptiesTheCache(t *testing.T) {
	const roundTrip, length = 5 * time.Millisecond, mib
	const reads = length / (2 * page)

	synctest.Test(t, func(t *testing.T) {
		v, r := startVolume(t, length, cacheSize, nil, func(call) fate { return fate{before: roundTrip} })
		c := r.connect()
		readFiles(t, v, c, 0, length)

		buffer.SetScarce(true)
		defer buffer.SetScarce(false)
		time.Sleep(watchPeriod)
		if trips := readFiles(t, v, c, 0, length) / roundTrip; trips != reads {
			t.Errorf("%d reads have taken %d round trips while memory was scarce", reads, trips)
		}

		buffer.SetScarce(false)
		if trips := readFiles(t, v, c, 0, length) / roundTrip; trips > reads/4 {
			t.Errorf("%d reads have taken %d round trips afterward", reads, trips)
		}
	})
}
