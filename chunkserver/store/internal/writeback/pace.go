package writeback

import (
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
)

// A Pace divides the write of a batch into steps. The journal shares the disk, so a burst would delay
// every write that arrives meanwhile.
type Pace struct {
	Period time.Duration // between the steps, unless the batch is awaited
	// Stretch multiplies the period by the mean length of the batch's runs of adjacent blocks. A step of
	// sequential data then is long enough to be worth its seeks.
	Stretch bool
	// MinBlocks is the size of the smallest step. While the open batch fills too slowly for that, up to maxSkips
	// steps in a row are left out. On a hard disk, even a step of one block delays the journal by a revolution.
	MinBlocks int
	// Requests limits a step, unless it is 0. A sync follows each step that reaches the limit. The
	// drive's cache would otherwise take many steps, and the journal's next flush would wait for all.
	Requests int
	// Stepped receives the size and the duration of each step, including its sync. It may be nil.
	Stepped func(requests int, took time.Duration)
}

// maxSkips bounds the steps in a row that Pace.MinBlocks leaves out, so that a batch ends however slowly the next one fills.
const maxSkips = 250

// quickStep is the duration of a limited step below which the limit doubles. The requests then
// need few seeks, so the sync would take most of the time.
const quickStep = 30 * time.Millisecond

// run returns how many of the first addresses one request writes.
func run(order []blockspace.Addr) int {
	n := 1
	for n < len(order) && order[n] == order[n-1]+1 && order[n]%chunk.PartBlocks != 0 {
		n++
	}
	return n
}

// period returns the interval between the steps that write the ascending addresses.
func (p Pace) period(order []blockspace.Addr) time.Duration {
	if !p.Stretch || len(order) == 0 {
		return p.Period
	}
	runs := 0
	for rest := order; len(rest) > 0; rest = rest[run(rest):] {
		runs++
	}
	return p.Period * time.Duration(len(order)/runs)
}

// step returns how many of the ascending addresses to write next, and in how many requests. That is want,
// or more if adjacent blocks can share the last request, or fewer if the requests reach the limit.
func (p Pace) step(order []blockspace.Addr, want int) (n, requests int) {
	for n < min(want, len(order)) {
		n += run(order[n:])
		requests++
		if requests == p.Requests {
			break
		}
	}
	return n, requests
}

// progress is the state of a batch's write-back, in blocks.
type progress struct {
	size, written int
	opened        int // the size of the open batch at the last step
	skipped       int // steps since then
	seen, quiet   int // the size of the open batch in the last period, and the periods for which it has not grown
}

// next returns the blocks of the next step, or 0 to skip it. The closed batch is written a quarter faster than the
// open one fills. lagging means that Throttle waits for the step.
func (p *progress) next(pace Pace, opened int, lagging bool) int {
	want := opened*5/4 - p.written
	p.quiet++
	if opened > p.seen {
		p.seen, p.quiet = opened, 0
	}
	if pace.MinBlocks > 0 && !lagging {
		want = min(want, throttleRatio*(opened-p.opened)) // the backlog of a burst can wait until Throttle asks for it
		idle := p.quiet >= pace.MinBlocks                 // an idle store still writes one block per period, on average
		if want < min(pace.MinBlocks, p.size-p.written) && p.skipped < maxSkips && !idle {
			p.skipped++
			return 0
		}
	}
	p.opened, p.skipped, p.quiet = opened, 0, 0
	return max(want, pace.MinBlocks, 1)
}

// writePaced writes the closed batch in steps, until hurry has a token.
func (b *Buffer) writePaced(pace Pace, hurry chan struct{}) error {
	order := slices.Sorted(maps.Keys(b.writing)) // needs no lock, because nothing is placed meanwhile
	content := make([][]byte, len(order))
	for i, a := range order {
		content[i] = b.writing[a]
	}
	var paused, lagging, hurried bool
	period := pace.period(order)
	if period > pace.Period { // Stretch has already made the steps long and rare
		pace.MinBlocks = 0
	}
	step := time.NewTimer(period)
	defer step.Stop()
	pause := func() { // until the end of the step
		if !paused && !hurried {
			select {
			case <-step.C:
			case <-b.lagging:
				lagging = true
			case <-hurry:
				hurried = true
			}
		}
		paused = true
	}
	for p := (progress{size: len(order)}); p.written < p.size; {
		pause()
		want := p.size
		if !hurried {
			want = p.next(pace, b.opened(), lagging)
		}
		if want == 0 {
			paused = false
			step.Reset(period)
			continue
		}
		lagging = false
		written := p.written
		n, requests := pace.step(order[written:], want)
		limited := requests == pace.Requests
		paused = limited
		began := time.Now()
		step.Reset(period)
		if err := b.files.WriteBlocks(order[written:][:n], content[written:][:n], pause); err != nil {
			return err
		}
		if limited {
			if err := b.files.Drain(order[written]); err != nil {
				return err
			}
			if time.Since(began) < quickStep {
				pace.Requests *= 2
			}
		}
		if pace.Stepped != nil {
			pace.Stepped(requests, time.Since(began))
		}
		p.written += n
		b.left.Add(int64(-n))
		signal(b.stepped)
	}
	return nil
}

// throttleRatio is how much faster than the open batch fills the closed one must be written, at the most.
const throttleRatio = 2

// Throttle waits while the closed batch has more than throttleRatio times as many blocks left as the open one
// needs to reach size blocks. If the disk cannot keep up, the caller thus waits often for one step,
// and never for most of a batch.
func (b *Buffer) Throttle(size int) {
	for int(b.left.Load())/throttleRatio > max(0, size-len(b.open)) {
		signal(b.lagging)
		select {
		case <-b.stepped:
		case <-b.done: // Wait reports the error
			return
		}
	}
}

// signal puts a token in a channel, unless it has one.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
