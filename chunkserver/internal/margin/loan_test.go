package margin

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

var someViews = []*chunk.View{chunk.NewView(1, chunk.NewLineage().Freeze(2), nil)}

// onlyRequest returns the one request that must be due.
func onlyRequest(t *testing.T, l *Lender, now time.Time) Request {
	t.Helper()
	requests := l.Due(now)
	if len(requests) != 1 {
		t.Fatalf("the requests are %+v, want one", requests)
	}
	return requests[0]
}

// awaitViews makes the calls of a primary for a write to volume 1 that gets no loan.
func awaitViews(l *Lender, now time.Time, token chunk.Token) error {
	return l.AwaitViews(now, 1, token, l.Views(1, token))
}

func TestWritesWaitForCurrentViews(t *testing.T) {
	l, now := NewLender(), time.Unix(1e9, 0)
	expect := func(when string, seq chunk.Seq, want error) {
		t.Helper()
		if err := awaitViews(l, now, chunk.Token{Attachment: 1, Seq: seq}); !errors.Is(err, want) {
			t.Fatalf("%s: %v, want %v", when, err, want)
		}
	}
	expect("at first", 2, errAwaitsViews)
	req := onlyRequest(t, l, now)
	l.Outdate(1)
	l.Answered(now, req, 2, someViews, nil)
	expect("after a reply that predates a purge", 2, errAwaitsViews)
	l.Answered(now, onlyRequest(t, l, now), 2, someViews, nil)
	expect("after a current reply", 2, nil)
	if l.Views(1, chunk.Token{Attachment: 1, Seq: 2}).All == nil || l.Views(1, chunk.Token{Attachment: 1, Seq: 3}).All != nil {
		t.Error("the views must be valid for their own sequence number, and for no other")
	}

	expect("after a snapshot", 3, errAwaitsViews)
	req = onlyRequest(t, l, now)
	now = now.Add(viewsTimeout)
	expect("while the leader does not reply", 3, ErrOverdue)
	now = now.Add(overdueTimeout - viewsTimeout)
	expect("if it never replies", 3, nil)
	l.Answered(now, req, 0, nil, chunk.ErrInvalid)
	expect("after an older leader's rejection", 3, nil)

	l.Due(now.Add(idleTimeout))
	if !l.Idle() {
		t.Error("an idle volume is not forgotten")
	}
}

func TestOnlyNewerTokensOutdateViews(t *testing.T) {
	l, now := NewLender(), time.Unix(1e9, 0)
	tokens := []chunk.Token{{Attachment: 1, Seq: 2}, {Attachment: 2, Seq: 2}, {Attachment: 2, Seq: 3}}
	for _, token := range tokens {
		if err := awaitViews(l, now, token); !errors.Is(err, chunk.ErrNotReady) {
			t.Fatalf("the first write with token %v does not wait: %v", token, err)
		}
		l.Answered(now, onlyRequest(t, l, now), 0, nil, nil)
	}

	// The retries of a replaced writer must not keep its successor waiting.
	for _, token := range tokens {
		if err := awaitViews(l, now, token); err != nil {
			t.Errorf("a later write with token %v waits: %v", token, err)
		}
	}
}

// The leader's reply can arrive while the primary computes the cost of a write without views. That cost is too high.
func TestWriteIsRepeatedIfViewsArriveMeanwhile(t *testing.T) {
	l, now := NewLender(), time.Unix(1e9, 0)
	token := chunk.Token{Attachment: 1, Seq: 2}
	if err := awaitViews(l, now, token); !errors.Is(err, chunk.ErrNotReady) {
		t.Fatalf("the first write does not wait: %v", err)
	}

	used := l.Views(1, token)
	l.Answered(now, onlyRequest(t, l, now), token.Seq, someViews, nil)
	if err := l.AwaitViews(now, 1, token, used); !errors.Is(err, chunk.ErrNotReady) {
		t.Errorf("the write that has missed the reply counts as growth: %v", err)
	}

	if err := awaitViews(l, now, token); err != nil {
		t.Errorf("its retry waits: %v", err)
	}
}

// After a failed request, overwrites count as growth. That must end when a leader is back, even if no write has come since.
func TestFailedRequestIsRepeated(t *testing.T) {
	l, now := NewLender(), time.Unix(1e9, 0)
	token := chunk.Token{Attachment: 1, Seq: 2}
	if err := awaitViews(l, now, token); !errors.Is(err, chunk.ErrNotReady) {
		t.Fatalf("the first write does not wait: %v", err)
	}

	l.Answered(now, onlyRequest(t, l, now), 0, nil, wire.ErrUnavailable)
	if requests := l.Due(now); len(requests) > 0 {
		t.Fatalf("the request is repeated without a pause: %+v", requests)
	}

	now = now.Add(askPeriod)
	l.Answered(now, onlyRequest(t, l, now), token.Seq, someViews, nil)
	if requests := l.Due(now.Add(askPeriod)); len(requests) > 0 {
		t.Errorf("the request is repeated after its success: %+v", requests)
	}
}

// The chunkserver does not poll an idle Lender. Without a signal, it would never repay the first loan.
func TestFirstLoanEndsIdleness(t *testing.T) {
	l := NewLender()
	if !l.Idle() {
		t.Fatal("a new Lender is not idle")
	}

	granted, err := l.Lend(time.Unix(1e9, 0), Loan{chunk.Ref{Volume: 1}, mib}, 100*mib)
	if !granted || err != nil {
		t.Fatalf("the loan: %t, %v", granted, err)
	}
	if signaled := len(l.Urgent()) > 0; !signaled || l.Idle() {
		t.Errorf("after the first loan, signaled is %t and idle is %t", signaled, l.Idle())
	}
}

func TestPurgeRepaysLoans(t *testing.T) {
	const limit = 2 * mib
	l, now := NewLender(), time.Unix(1e9, 0)
	loan := func(index uint32) Loan { return Loan{chunk.Ref{Volume: 1, Index: index}, mib} }
	expect := func(when string, index uint32, want bool, wantErr error) {
		t.Helper()
		if granted, err := l.Lend(now, loan(index), limit); granted != want || !errors.Is(err, wantErr) {
			t.Fatalf("%s: %v, %v; want %v, %v", when, granted, err, want, wantErr)
		}
	}
	expect("the first loan", 7, true, nil)
	expect("the second", 8, true, nil)
	l.Cancel(loan(8))
	expect("in place of a write that has failed", 9, true, nil)
	expect("beyond the limit", 5, false, errAwaitsPurge)

	l.Repay(loan(7))
	req := onlyRequest(t, l, now)
	if !slices.Equal(req.Chunks, []uint32{7}) {
		t.Errorf("the purge has the chunks %v, want only that of the committed write", req.Chunks)
	}
	l.Answered(now, req, 0, nil, wire.ErrUnavailable)
	expect("after a purge that has failed", 5, false, errAwaitsPurge)
	now = now.Add(purgeTimeout)
	expect("after the timeout", 5, false, ErrOverdue)
	now = now.Add(overdueTimeout - purgeTimeout)
	expect("if no purge ever succeeds", 5, false, nil)

	l.Repay(loan(9))
	if req = onlyRequest(t, l, now); !slices.Equal(req.Chunks, []uint32{7, 9}) {
		t.Errorf("the next purge has the chunks %v", req.Chunks)
	}
	l.Answered(now, req, 2, someViews, nil)
	expect("after the purge", 5, true, nil)
	expect("again after the purge", 6, true, nil)
}

func TestLoanLimit(t *testing.T) {
	for free, want := range map[int64]uint64{size: portion, 0: reserve / 4 / creditShare, -reserve / 4: 0} {
		if got := newModel(free).primaries[0].LoanLimit(); got != want {
			t.Errorf("with %d bytes free, the limit is %d, want %d", free, got, want)
		}
	}
}

// A flatten uses its volume's portion, but leaves the rescue and the refill to the writer.
func TestFlattenUsesThePortion(t *testing.T) {
	m := newModel(MinFree + size - 1)
	expectAbout(t, "the flatten's growth", m.grow(t, 1, 0, 64*kib), portion)
	expectAbout(t, "the growth of a new attachment", m.grow(t, 1, 101, 64*kib), size/rescueShare)
	for range 1800 {
		m.now = m.now.Add(time.Second)
		m.grow(t, 1, 0, portion)
	}
	expectAbout(t, "the writer's growth after the flatten has waited", m.grow(t, 1, 101, 64*kib), portion/2)
}
