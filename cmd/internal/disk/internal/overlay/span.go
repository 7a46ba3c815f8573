package overlay

import "iter"

// A span is a range of the disk, in bytes.
type span struct{ start, end int64 }

func (s span) length() int64 { return s.end - s.start }

// split yields the parts of s between the multiples of size.
func (s span) split(size int64) iter.Seq[span] {
	return func(yield func(span) bool) {
		for at := s.start; at < s.end; at = nextMultiple(at, size) {
			if !yield(span{at, min(s.end, nextMultiple(at, size))}) {
				return
			}
		}
	}
}

// cutAtBlocks divides a range into its complete blocks, and the partial blocks before and after them. Each part can be empty.
func cutAtBlocks(start, end int64) (head, middle, tail span) {
	middle.start = min(alignUp(start), end)
	middle.end = max(alignDown(end), middle.start)
	return span{start, middle.start}, middle, span{middle.end, end}
}

func alignDown(off int64) int64 { return off - off%BlockSize }

func alignUp(off int64) int64 { return alignDown(off + BlockSize - 1) }

// nextMultiple returns the first multiple of size that exceeds off.
func nextMultiple(off, size int64) int64 { return off - off%size + size }
