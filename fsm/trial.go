package fsm

import (
	"slices"

	"github.com/localsnap/localsnap/fsm/internal/btree"
)

// A Trial is an in-memory state for simulations, initially that of a new cluster. It is not safe
// for concurrent use.
type Trial struct {
	tables  map[string]*memory
	meta    *memory // the most used of tables
	tree    *btree.Tree
	format  uint64
	view    State
	applied uint64
	undo    undoLog
}

// NewTrial returns a Trial with the initial state.
func NewTrial() *Trial {
	t := &Trial{tables: make(map[string]*memory)}
	for _, name := range slices.Concat(bucketsOf(Format), storedIndexBuckets) {
		t.tables[name] = &memory{name: name, undo: &t.undo}
	}
	t.meta = t.tables[bucketMeta]
	t.view.trial = t
	t.Undo()
	return t
}

func (t *Trial) table(name string) *memory {
	if name == bucketMeta {
		return t.meta
	}
	return t.tables[name]
}

func (t *Trial) setFormat(format uint64) {
	t.format = format
	t.view.setMeta(string(keyFormat), format)

	if format >= derivedIndexFormat {
		for _, name := range storedIndexBuckets {
			t.tables[name].entries = nil
		}
	}
}

// Apply executes a command like [FSM.Admit] followed by [FSM.Apply].
func (t *Trial) Apply(c Command) (any, error) {
	s := &State{trial: t, receipts: t.view.receipts, index: t.applied + 1}
	if format := s.Format(); format < Format {
		var err error
		if c, err = admit(c, format); err != nil {
			return nil, err
		}
	}
	t.applied++
	value, err := s.execute(c)
	t.view.refusedStep = s.refusedStep
	return value, err
}

// State returns the current state, which is valid until the next command.
func (t *Trial) State() *State { return &t.view }

// Undo resets the trial to the initial state.
func (t *Trial) Undo() {
	for _, l := range t.tables {
		clear(l.entries)
		l.entries = l.entries[:0]
	}
	t.applied, t.tree = 0, btree.New()
	t.State().bootstrap()
	t.view.receipts = t.view.indexReceipts()
}

// cacheable returns a pointer to a value as decoding its record would produce it, or nil if the value
// refers to data that commands modify in place.
func cacheable[T any](value T) any {
	switch r := any(&value).(type) {
	case *Volume:
		if r.Trash != nil || r.Move != nil {
			return nil
		}
	case *Snapshot:
		r.Path = ""
	case *Task:
		r.Status, r.Progress = 0, 0
	case *Reservation:
		r.Path, r.Name, r.Mark = "", "", Reservation{}.Mark
	}
	return &value
}
