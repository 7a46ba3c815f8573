package fsm

import "testing"

// The digest is taken at the same entry however the log is batched.
func TestDigestIsTakenAtItsEntry(t *testing.T) {
	t.Parallel()
	one, other := open(t), open(t)
	log := []LogEntry{
		{Index: 1, Data: Encode(Upgrade{Format: 3}, Format)},
		{Index: 2, Data: Encode(CreateDir{User: "ann", Path: "/a"}, Format)},
		{Index: 3, Data: Encode(Tick{Clock: comparePeriod - 1}, Format)},
		{Index: 4, Data: Encode(Tick{Clock: comparePeriod}, Format)},
		{Index: 5, Data: Encode(CreateDir{User: "ann", Path: "/b"}, Format)},
		{Index: 6, Data: Encode(Tick{Clock: comparePeriod + 1}, Format)},
	}
	one.Apply(log[:3])
	if d := one.Taken(); d != (Digest{}) {
		t.Errorf("taken too early: %v", d)
	}
	one.Apply(log[3:4])
	want, err := one.Digest()
	if err != nil || want.Index != 4 {
		t.Fatal(want, err)
	}
	one.Apply(log[4:])
	for _, r := range other.Apply(log) {
		if r.Err != nil {
			t.Error(r.Err)
		}
	}
	for _, f := range []*FSM{one, other} {
		f.taking.Lock() // when it is taken
		got := f.Taken()
		f.taking.Unlock()
		if got != want || f.Applied() != 6 {
			t.Errorf("taken: %v, want %v", got, want)
		}
	}
}

// A replayed log may contain a week of ticks, but only one digest is computed at a time.
func TestOneDigestIsTakenAtATime(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: 3})
	f.taking.Lock()
	for period := range uint64(5) {
		do(t, f, Tick{Clock: (period + 1) * comparePeriod})
	}
	if n := f.committed().Stats().OpenTxN; n != 0 {
		t.Errorf("%d more states are looked at", n)
	}
	f.taking.Unlock()
	do(t, f, Tick{Clock: 6 * comparePeriod})
	f.taking.Lock()
	defer f.taking.Unlock()
	if d := f.Taken(); d.Index != f.Applied() {
		t.Errorf("the last one taken is %+v, want one as of entry %d", d, f.Applied())
	}
}

// BenchmarkDigest measures the digest of a state with 10,000 volumes.
func BenchmarkDigest(b *testing.B) {
	f := open(b)
	for range 100 {
		do100(b, f)
	}
	for b.Loop() {
		if _, err := f.Digest(); err != nil {
			b.Fatal(err)
		}
	}
}
