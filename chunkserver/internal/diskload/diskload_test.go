package diskload

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// drive serves one request at a time, in order of arrival.
type drive struct {
	Tracker
	head chan struct{}
}

func (d *drive) work(cost time.Duration) {
	d.head <- struct{}{}
	time.Sleep(cost)
	<-d.head
}

// run keeps 32 reads in flight for the time of 2,000, beside one writer unless flush is 0. It returns
// the share of the reads that had to wait.
func (d *drive) run(read, flush time.Duration) (delayed float64) {
	const depth, total = 32, 2000
	d.head = make(chan struct{}, 1)
	end := time.Now().Add(total * read)
	var clients sync.WaitGroup
	var waits [depth]int
	for i := range depth {
		clients.Go(func() {
			for time.Now().Before(end) {
				began, ok := d.TryRead()
				if !ok {
					waits[i]++
					began = d.StartRead()
				}
				d.work(read)
				d.EndRead(began, 4096)
			}
		})
	}
	for flush > 0 && time.Now().Before(end) {
		d.StartWrite(4096)
		d.work(flush)
		d.EndWrite()
		time.Sleep(flush / 2) // the other replicas
	}
	clients.Wait()
	for _, n := range waits {
		delayed += float64(n) / total
	}
	return delayed
}

func TestReaderDoesNotStarveWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const seek = 8 * time.Millisecond
		var d drive
		d.run(seek, seek)
		load := d.Load()
		if round := load.Busy / time.Duration(load.Rounds); round > 4*seek {
			t.Errorf("a write takes %v, and a read %v", round, seek)
		}
		if load.Reads < load.Rounds {
			t.Errorf("%d writes let only %d reads pass", load.Rounds, load.Reads)
		}
		if each := load.Busy / time.Duration(load.Rounds+load.Reads); each > seek {
			t.Errorf("the counters show %v per request, but the drive takes %v", each, seek)
		}
		time.Sleep(memory)
		if delayed := d.run(seek, 0); delayed > 0 {
			t.Errorf("%.2f of the reads waited after the writer had stopped", delayed)
		}
	})
}

// Beside five writes a second, a hard disk keeps a queue that it can sort.
func TestRareWritesHardlyLimitReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const seek = 8 * time.Millisecond
		var d drive
		for range 50 {
			began := d.StartRead()
			time.Sleep(seek)
			d.EndRead(began, 4096)
			d.StartWrite(4096)
			time.Sleep(4 * seek)
			d.EndWrite()
			time.Sleep(200*time.Millisecond - 5*seek)
		}
		if n := d.admits(128); n < 16 || n > 32 {
			t.Errorf("%d reads are admitted, want as many as fit between two writes", n)
		}
	})
}

func TestReadsOfSSDAreNotLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if delayed := new(drive).run(20*time.Microsecond, 3*time.Millisecond); delayed > 0 {
			t.Errorf("%.2f of the reads waited", delayed)
		}
	})
}

// Otherwise reads from the page cache would hide a drive whose flushes are slow.
func TestFastReadsAreNoWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d Tracker
		d.StartWrite(4096)
		began := d.StartRead()
		time.Sleep(slowRead / 2)
		d.EndRead(began, 4096)
		if load := d.Load(); load.Reads > 0 {
			t.Errorf("the counters are %+v", load)
		}
	})
}

// admits returns how many reads the drive accepts at once while a client writes.
func (d *drive) admits(limit int) (n int) {
	d.StartWrite(4096)
	for ; n < limit; n++ {
		if _, ok := d.TryRead(); !ok {
			break
		}
	}
	return n
}

// A rare slow read is a pause of an SSD, but a hard disk stays slow when the page cache serves most reads.
func TestFastReadsRaiseLimit(t *testing.T) {
	for _, test := range []struct {
		name                 string
		fastReads, low, high int // between two slow ones, and the range of the limit
	}{
		{"SSD that pauses", 1000, 16, 32},
		{"hard disk behind a cache", 9, minReads, 4},
	} {
		synctest.Test(t, func(t *testing.T) {
			var d drive
			read := func(took time.Duration) {
				began := d.StartRead()
				time.Sleep(took)
				d.EndRead(began, 4096)
			}
			for range 100 {
				for range test.fastReads {
					read(100 * time.Microsecond)
				}
				read(8 * time.Millisecond)
			}
			if n := d.admits(32); n < test.low || n > test.high {
				t.Errorf("%s: %d reads are admitted, want %d to %d", test.name, n, test.low, test.high)
			}
		})
	}
}

// A read can be stuck although its drive works; see stuckAfter.
func TestStuckReadsDoNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const seek = 8 * time.Millisecond
		var d drive
		d.run(seek, seek)
		stuckSince := time.Now()
		stuck := d.admits(128)
		d.EndWrite()

		began := d.StartRead()
		if waited := time.Since(stuckSince); waited != stuckAfter {
			t.Errorf("a read waited %v behind stuck reads, want %v", waited, stuckAfter)
		}
		d.EndRead(began, 4096)

		before := d.Load()
		d.run(seek, seek)
		after := d.Load()
		if reads, rounds := after.Reads-before.Reads, after.Rounds-before.Rounds; reads < rounds {
			t.Errorf("beside stuck reads, %d writes let only %d reads pass", rounds, reads)
		}

		for range stuck {
			d.EndRead(stuckSince, 4096)
		}
		if d.reads != 0 {
			t.Errorf("%d reads count as in flight after all have ended", d.reads)
		}
	})
}
