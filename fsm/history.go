package fsm

// From format 3 on, the state records the Raft terms of the commands that produced it. The bucket
// "terms" maps each past term to the index of its last command. A term has only one leader, whose
// entries are applied in order, so a state that includes a command also includes all earlier ones
// of that term. One lookup therefore shows whether an acknowledged command is part of the state or
// was lost.

// recordTerm records the term of the current command. applied is the index of the previous one.
func (s *State) recordTerm(term, applied uint64) {
	last := s.meta(metaTerm)
	if term == last || term == 0 || s.Format() < 3 {
		return
	}
	if last != 0 {
		must(s.bucket(bucketTerms).Put([]byte(number(last)), []byte(number(applied))))
	}
	s.setMeta(metaTerm, term)
}

// forgetTerms clears the history, because the terms of a restored cluster start over.
func (s *State) forgetTerms() {
	if s.Format() < 3 {
		return
	}
	terms := s.bucket(bucketTerms)
	for k, _ := terms.cursor().First(); k != nil; k, _ = terms.cursor().First() {
		must(terms.Delete(k))
	}
	s.setMeta(metaTerm, 0)
}

// Last returns the last applied entry, without its data.
func (s *State) Last() LogEntry { return LogEntry{Index: s.meta(metaApplied), Term: s.meta(metaTerm)} }

// Includes reports whether e is among the entries that produced the state. It assumes so for
// entries that precede the recorded history.
func (s *State) Includes(e LogEntry) bool {
	last := s.Last()
	since := last.Term
	if first, _ := s.bucket(bucketTerms).cursor().First(); first != nil {
		since = fromNumber(first)
	}
	switch {
	case e.Index > last.Index:
		return false
	case e.Term == last.Term, e.Term < since, since == 0:
		return true
	}
	until := s.bucket(bucketTerms).Get([]byte(number(e.Term)))
	return until != nil && fromNumber(until) >= e.Index
}
