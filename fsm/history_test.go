package fsm

import "testing"

func TestStateKnowsItsHistory(t *testing.T) {
	t.Parallel()
	f := open(t)
	command := Encode(CreateDir{User: "ann", Path: "/d"}, Format)
	f.Apply([]LogEntry{
		{Index: 2, Term: 3, Data: command},
		{Index: 4, Term: 5, Data: Encode(Upgrade{Format: 3}, Format)},
		{Index: 6, Term: 5, Data: command},
		{Index: 8, Term: 7, Data: command},
		{Index: 10, Term: 11, Data: command},
		{Index: 12, Term: 11, Data: command},
	})
	for _, test := range []struct {
		index, term uint64
		known       bool
	}{
		{0, 0, true},
		{3, 4, true}, // terms were not recorded yet
		{4, 5, true},
		{6, 5, true},
		{7, 5, false},
		{7, 6, false},
		{8, 7, true},
		{9, 7, false},
		{9, 8, false},
		{12, 11, true},
		{12, 12, false},
		{13, 11, false},
	} {
		f.View(func(s *State) error {
			if got := s.Includes(LogEntry{Index: test.index, Term: test.term}); got != test.known {
				t.Errorf("entry %d of term %d: %v", test.index, test.term, got)
			}
			return nil
		})
	}
}
