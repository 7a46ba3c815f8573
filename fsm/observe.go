package fsm

import "time"

// Accesses returns how many records commands and queries have read so far, including index entries and the records
// that they have replaced. The first number grows while a command runs, so it shows whether a slow one makes progress.
// The second grows when a view ends.
func (f *FSM) Accesses() (byCommands, byViews uint64) {
	return f.commandAccesses.Load(), f.viewAccesses.Load()
}

// TimeCommands makes Apply call observe after each command, with the name of its type. The caller must not call it
// while Apply runs.
func (f *FSM) TimeCommands(observe func(command string, took time.Duration)) { f.observe = observe }

// applyTimed applies a command, and reports its time.
func (f *FSM) applyTimed(c Command, s *State) (any, error) {
	if f.observe == nil {
		return s.execute(c)
	}

	began := time.Now()
	value, err := s.execute(c)
	f.observe(nameOf(c), time.Since(began))
	return value, err
}
