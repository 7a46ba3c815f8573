package chunk

// Range is an inclusive range of sequence numbers.
type Range struct {
	From, To Seq
}

// Lineage is the set of sequence numbers that a view sees. Its ranges ascend, and neither overlap
// nor touch; the first starts at 0. A Lineage is immutable: methods return a new one.
type Lineage []Range

// FlattenSeq is the newest layer in which a flatten stores blocks of the parent. It also holds the clone's first writes.
const FlattenSeq Seq = 1

// NewLineage returns the lineage of a new volume's head, which sees every layer.
func NewLineage() Lineage { return Lineage{{0, MaxSeq}} }

// Freeze returns l cut off after seq: the lineage of a snapshot taken at seq.
func (l Lineage) Freeze(seq Seq) Lineage {
	var frozen Lineage
	for _, r := range l {
		if r.From > seq {
			break
		}
		frozen = append(frozen, Range{r.From, min(r.To, seq)})
	}
	return frozen
}

// Rollback returns the lineage of a head that is rolled back to the frozen lineage l and resumes
// writing at next. next must exceed every sequence number written so far.
func (l Lineage) Rollback(next Seq) Lineage {
	head := append(Lineage(nil), l...)
	if n := len(head); n > 0 && head[n-1].To+1 == next {
		head[n-1].To = MaxSeq
		return head
	}
	return append(head, Range{next, MaxSeq})
}

// Sees reports whether l contains seq.
func (l Lineage) Sees(seq Seq) bool {
	for _, r := range l {
		if seq <= r.To {
			return seq >= r.From
		}
	}
	return false
}

// valid reports whether l satisfies the invariants of [Lineage].
func (l Lineage) valid() bool {
	if len(l) == 0 || l[0].From != 0 {
		return false
	}
	for i, r := range l {
		if r.From > r.To {
			return false
		}
		if i > 0 && (l[i-1].To == MaxSeq || r.From <= l[i-1].To+1) {
			return false
		}
	}
	return true
}
