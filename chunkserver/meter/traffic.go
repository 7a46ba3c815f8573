package meter

import "sync/atomic"

// Traffic counts clients' reads and writes. The zero value is ready for concurrent use.
type Traffic struct {
	reads, readBytes, writes, writtenBytes atomic.Uint64
}

// Read counts a read of n bytes and reports whether it is a sample for a histogram.
func (t *Traffic) Read(n int) (sampled bool) {
	t.readBytes.Add(uint64(n))
	return t.reads.Add(1)%Sampled == 1
}

// Write is like Read for a write of n bytes.
func (t *Traffic) Write(n int) (sampled bool) {
	t.writtenBytes.Add(uint64(n))
	return t.writes.Add(1)%Sampled == 1
}

// Sampled is the sampling interval: one operation in Sampled is timed.
const Sampled = 16

// Seen returns the current totals.
func (t *Traffic) Seen() Amounts {
	return Amounts{t.reads.Load(), t.readBytes.Load(), t.writes.Load(), t.writtenBytes.Load()}
}

// Amounts is a snapshot of a Traffic.
type Amounts struct {
	Reads, ReadBytes, Writes, WrittenBytes uint64
}

// Plus returns the sum of a and b.
func (a Amounts) Plus(b Amounts) Amounts {
	return Amounts{a.Reads + b.Reads, a.ReadBytes + b.ReadBytes, a.Writes + b.Writes, a.WrittenBytes + b.WrittenBytes}
}

// Since returns the amounts that were added after an earlier snapshot. A counter that has restarted yields 0.
func (a Amounts) Since(earlier Amounts) Amounts {
	added := func(now, before uint64) uint64 { return now - min(now, before) }
	return Amounts{
		added(a.Reads, earlier.Reads), added(a.ReadBytes, earlier.ReadBytes),
		added(a.Writes, earlier.Writes), added(a.WrittenBytes, earlier.WrittenBytes),
	}
}
