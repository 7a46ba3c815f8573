package fsm

// A Trial is an in-memory state for simulations, initially that of a new cluster. It is not safe
// for concurrent use.
type Trial struct {
	tables  map[string]*memory
	known   map[*byte]any // decoded records, by the address of their encoding
	applied uint64
}

// NewTrial returns a Trial with the initial state.
func NewTrial() *Trial {
	t := &Trial{tables: make(map[string]*memory), known: make(map[*byte]any)}
	for _, name := range buckets {
		t.tables[name] = new(memory)
	}
	t.State().bootstrap()
	return t
}

// Apply executes a command like [FSM.Admit] followed by [FSM.Apply].
func (t *Trial) Apply(c Command) (any, error) {
	s := t.State()
	s.index = t.applied + 1
	if format := s.Format(); format < Format {
		var err error
		if c, err = admit(c, format); err != nil {
			return nil, err
		}
	}
	t.applied++
	return c.apply(s)
}

// State returns the current state, which is valid until the next command.
func (t *Trial) State() *State { return &State{trial: t} }

// Undo resets the trial to the initial state.
func (t *Trial) Undo() {
	for _, l := range t.tables {
		clear(l.entries)
		l.entries = l.entries[:0]
	}
	clear(t.known)
	t.applied = 0
	t.State().bootstrap()
}

// cache stores a decoded record, unless it points to data that commands modify in place.
func (t *Trial) cache(data []byte, r record) {
	if v, ok := r.(Volume); !ok || v.Trash == nil {
		t.known[&data[0]] = r
	}
}
