package margin

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// After a crash, a takeover, a rollback or a deleted snapshot, a writer has a new layer. Its overwrites then take new
// blocks, and the old ones stay allocated until the leader purges the chunk. If no snapshot reads the old blocks, the
// primary lends the space instead of charging it to the volume's portion. It then asks the leader for the purge, which
// repays the loan. The leader's reply has the volume's views, from which the primary learns what the snapshots read.

const (
	// maxLoan bounds the bytes that a primary lends to one volume, and so the chunks in one request.
	maxLoan = 64 << 20

	// askPeriod is the time between the requests for a volume, unless a write waits for one.
	askPeriod = time.Second
	// maxAsking bounds the requests in flight.
	maxAsking = 16

	// viewsTimeout is how long writes wait for the views, and purgeTimeout how long for a purge. After that they
	// count as growth, so that a leader that is down does not block a volume that has some of its portion left.
	viewsTimeout = 2 * time.Second
	purgeTimeout = 10 * time.Second
	// overdueTimeout is how long writes wait for either if the drives refuse that growth.
	overdueTimeout = time.Minute

	// idleTimeout is how long a volume without a loan is remembered after its last overwrite.
	idleTimeout = 10 * time.Second
)

var (
	errAwaitsViews = fmt.Errorf("%w: the leader has not yet reported the volume's snapshots", chunk.ErrNotReady)
	errAwaitsPurge = fmt.Errorf("%w: the blocks that earlier writes have replaced are not yet purged", chunk.ErrNotReady)
)

// ErrOverdue means that the leader is late with the views or the purge that a write needs for a loan. The caller should
// count the write as growth. If a drive refuses that, the write should keep waiting, because it may need no new space.
var ErrOverdue = fmt.Errorf("%w: the leader is late in freeing the blocks that the volume's writes replace", chunk.ErrNotReady)

// overdue returns ErrOverdue, or nil if writes have waited so long that a drive's refusal is final.
func overdue(waited time.Duration) error {
	if waited >= overdueTimeout {
		return nil
	}
	return ErrOverdue
}

// A Loan is the space for the blocks of one write that replace blocks of older layers.
type Loan struct {
	Ref   chunk.Ref
	Bytes uint64
}

// A Lender holds the loans of one chunkserver's primaries. It is safe for concurrent use. It is not saved: the leader's
// periodic sweep frees the blocks of a loan that a restart has forgotten.
type Lender struct {
	urgent chan struct{}

	mu        sync.Mutex
	borrowers map[chunk.VolumeID]*borrower
	asking    int
}

// A borrower is a volume that writes over blocks of its older layers.
type borrower struct {
	token    chunk.Token   // the largest token of the writes that have needed views
	views    []*chunk.View // from the leader's last reply
	viewsSeq chunk.Seq     // the sequence number for which views is complete

	changes  uint64    // counts the events that may have outdated views
	answered uint64    // the value of changes when the last completed request began
	waiting  time.Time // since when writes wait for the views; zero if none does

	lent     uint64    // bytes, including those of writes in flight
	owed     debt      // the part of lent that the next request will repay
	repaid   time.Time // when the last purge ended, or the first loan after it began
	used     time.Time // of the last write
	asked    time.Time // when the last request began
	asking   bool
	failed   bool // the last request has failed, so views may be missing or outdated
	isUrgent bool // a write waits for the next request, or soon will
}

// A debt is the sum of some loans whose writes are committed.
type debt struct {
	chunks map[uint32]struct{}
	bytes  uint64
}

func (d *debt) add(bytes uint64, chunks ...uint32) {
	if d.chunks == nil {
		d.chunks = make(map[uint32]struct{})
	}
	for _, index := range chunks {
		d.chunks[index] = struct{}{}
	}
	d.bytes += bytes
}

// NewLender returns a Lender without loans.
func NewLender() *Lender {
	return &Lender{urgent: make(chan struct{}, 1), borrowers: make(map[chunk.VolumeID]*borrower)}
}

// Views is what a Lender knew about a volume's views at one moment.
type Views struct {
	// All has the head first. It is nil if the views are unknown, or if a purge would free nothing that the writer overwrites.
	All []*chunk.View

	// current means that the leader had replied since the last known change of the volume.
	current bool
}

// Views returns the views of a volume for a write with the given token.
func (l *Lender) Views(volume chunk.VolumeID, token chunk.Token) Views {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.borrowers[volume]
	if b == nil {
		return Views{}
	}

	views := Views{current: b.answered == b.changes && !b.isNewer(token)}
	if b.viewsSeq == token.Seq {
		views.All = b.views
	}
	return views
}

// AwaitViews must be called for a write that covers blocks of older layers and gets no loan for them. It returns
// [chunk.ErrNotReady] if the write should wait, because newer views may permit the loan. The caller passes the views
// with which it has computed the write's cost, because the leader's reply may have arrived since. After a long
// wait, the error is [ErrOverdue].
func (l *Lender) AwaitViews(now time.Time, volume chunk.VolumeID, token chunk.Token, used Views) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.borrower(now, volume)
	if b.isNewer(token) {
		b.token = token
		b.changes++
	}
	if used.current {
		return nil
	}

	if b.waiting.IsZero() {
		b.waiting = now
	}
	if waited := now.Sub(b.waiting); waited >= viewsTimeout {
		return overdue(waited)
	}
	l.hurry(b)
	return errAwaitsViews
}

// isNewer reports whether a token shows that the volume has changed since its earlier writes. A new attachment counts even
// if it keeps the sequence number, because the leader reports no views while a volume has no writer.
func (b *borrower) isNewer(token chunk.Token) bool { return token.Compare(b.token) > 0 }

// Outdate records that a volume may have lost a snapshot.
func (l *Lender) Outdate(volume chunk.VolumeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if b := l.borrowers[volume]; b != nil {
		b.changes++
	}
}

// Lend reports whether it has granted a loan, which the caller must then pass to Repay or Cancel. limit is the
// smallest [Member.LoanLimit] of the drives. Lend returns [chunk.ErrNotReady] if the write should wait for a purge.
// After a long wait, the error is [ErrOverdue].
func (l *Lender) Lend(now time.Time, loan Loan, limit uint64) (granted bool, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.borrower(now, loan.Ref.Volume)
	if b.lent == 0 { // one write at a time can always proceed
		b.repaid = now
	} else if b.lent+loan.Bytes > limit {
		if waited := now.Sub(b.repaid); waited >= purgeTimeout {
			return false, overdue(waited)
		}
		l.hurry(b)
		return false, errAwaitsPurge
	}
	b.lent += loan.Bytes
	if b.owed.bytes > limit/2 {
		l.hurry(b)
	}
	return true, nil
}

// Repay records that the write of a loan is committed, so that a purge can free the old blocks.
func (l *Lender) Repay(loan Loan) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.borrowers[loan.Ref.Volume].owed.add(loan.Bytes, loan.Ref.Index)
}

// Cancel ends the loan of a write that has failed.
func (l *Lender) Cancel(loan Loan) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.borrowers[loan.Ref.Volume].lent -= loan.Bytes
}

// borrower returns the entry of a volume that is being written, and creates it if necessary. mu must be held.
func (l *Lender) borrower(now time.Time, volume chunk.VolumeID) *borrower {
	b := l.borrowers[volume]
	if b == nil {
		b = new(borrower)
		l.borrowers[volume] = b
		l.signal()
	}
	b.used = now
	return b
}

// hurry makes the next request of a borrower due. mu must be held.
func (l *Lender) hurry(b *borrower) {
	b.isUrgent = true
	l.signal()
}

func (l *Lender) signal() {
	select {
	case l.urgent <- struct{}{}:
	default:
	}
}

// Urgent signals that Due may have a request for which a write waits, or that the Lender is no longer idle.
func (l *Lender) Urgent() <-chan struct{} { return l.urgent }

// Idle reports whether no request can become due before the next signal of Urgent.
func (l *Lender) Idle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.borrowers) == 0
}

// A Request is a message for the leader.
type Request struct {
	wire.Overwritten
	bytes   uint64 // that its purge repays
	changes uint64 // see borrower
}

// Due returns the requests to send now. The caller must pass each to Answered. It must call Due after each signal of
// Urgent, and a few times per second unless the Lender is idle.
func (l *Lender) Due(now time.Time) (requests []Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for volume, b := range l.borrowers {
		switch {
		case b.asking:
		case b.lent == 0 && now.Sub(b.used) >= idleTimeout:
			delete(l.borrowers, volume)
		case b.due(now) && l.asking < maxAsking:
			overwritten := wire.Overwritten{Volume: volume, Chunks: slices.Sorted(maps.Keys(b.owed.chunks))}
			requests = append(requests, Request{overwritten, b.owed.bytes, b.changes})
			b.owed, b.asked = debt{}, now
			b.asking, b.isUrgent = true, false
			l.asking++
		}
	}
	return requests
}

// due reports whether b needs a request.
func (b *borrower) due(now time.Time) bool {
	active := b.owed.bytes > 0 || b.used.After(b.asked)
	needed := active || b.failed
	return b.isUrgent || needed && now.Sub(b.asked) >= askPeriod
}

// Answered records the result of a request. If that is no error, views is complete for seq.
func (l *Lender) Answered(now time.Time, req Request, seq chunk.Seq, views []*chunk.View, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.borrowers[req.Volume]
	b.asking, b.answered, b.waiting = false, req.changes, time.Time{}
	b.failed = err != nil
	l.asking--
	l.signal()
	if err != nil {
		b.owed.add(req.bytes, req.Chunks...)
		return
	}
	b.views, b.viewsSeq = views, seq
	b.lent -= req.bytes
	b.repaid = now
}

// LoanLimit returns the bytes that a primary may lend to one volume on this drive. The loans of all volumes shrink as
// the drive fills, so that they leave three quarters of the reserve to other overwrites.
func (m *Member) LoanLimit() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.report
	if r.Reserve == nil {
		return 0
	}
	limit := min(maxLoan, credit(freeBytes(r.Room)+r.Reserve.Left, r.Reserve.Size/4*3))
	if r.Margin > MinFree {
		limit = min(limit, (r.Margin-MinFree)/portionShare)
	}
	return limit
}
