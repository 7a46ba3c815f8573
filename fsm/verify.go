package fsm

// verify reads every record, and panics with chunk.ErrDamaged if one is corrupt.
func (s *State) verify() {
	for _, name := range buckets {
		if s.tx.Bucket([]byte(name)) != nil { // older versions created fewer buckets
			must(s.bucket(name).ForEach(func(_, _ []byte) error { return nil }))
		}
	}
}
