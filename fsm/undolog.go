package fsm

import "slices"

// An undoLog has the records and index entries that the running command has replaced or deleted, and the keys that it has added.
// The tables read each old value anyway, so an entry costs no search and no copy.
type undoLog struct {
	earlier []earlierRecord // oldest first
	depth   int             // of the nested calls of State.atomically; the log records nothing outside of them
}

// An earlierRecord is a record before a change. It has no value in either form if the key was new.
type earlierRecord struct {
	table table // zero for an entry of the index tree
	key   []byte
	forms
}

const (
	usualChanges = 64   // a usual command changes fewer records
	maxKeptUndo  = 4096 // a larger log is freed after its command
)

// undoLog returns the log of the tables that s changes.
func (s *State) undoLog() *undoLog {
	if s.trial != nil {
		return &s.trial.undo
	}
	return &s.transaction().undo
}

// begin starts recording until the matching end. It returns a mark for undoTo.
func (l *undoLog) begin() (mark int) {
	if l.earlier == nil {
		l.earlier = make([]earlierRecord, 0, usualChanges)
	}
	l.depth++
	return len(l.earlier)
}

func (l *undoLog) end() {
	l.depth--
	switch {
	case l.depth > 0: // the enclosing change may still be refused
	case cap(l.earlier) > maxKeptUndo:
		l.earlier = nil
	default:
		l.earlier = slices.Delete(l.earlier, 0, len(l.earlier))
	}
}

// add records a change. l is nil for a table that belongs to no state.
func (l *undoLog) add(earlier earlierRecord) {
	if l != nil && l.depth > 0 {
		l.earlier = append(l.earlier, earlier)
	}
}

// addEntry records a change of the index tree. old is nil if the key was new.
func (l *undoLog) addEntry(key, old []byte) { l.add(earlierRecord{key: key, forms: forms{value: old}}) }

// undoTo reverts the changes since a mark, newest first. It writes through the tables, so their sums, sizes and
// cached counters follow.
func (s *State) undoTo(mark int) {
	log := s.undoLog()
	for _, r := range slices.Backward(log.earlier[mark:]) { // each write below appends to the log, past this range
		existed := r.value != nil || r.decoded != nil
		if r.table == (table{}) {
			s.restoreEntry(r.key, r.value)
			continue
		}

		switch {
		case !existed:
			must(r.table.Delete(r.key))
		case r.table.memory != nil:
			r.table.memory.put(r.key, r.forms)
		default:
			must(r.table.Put(r.key, r.value))
		}

		if r.table.name() == bucketReceipts && isReceiptKey(r.key) {
			s.receipts.follow(r.key, existed)
		}
	}
	log.earlier = slices.Delete(log.earlier, mark, len(log.earlier))
}

// restoreEntry gives an entry of the index tree its old value, or deletes it if that is nil.
func (s *State) restoreEntry(key, old []byte) {
	if old == nil {
		s.indexTree().Delete(key)
		return
	}
	s.indexTree().Put(key, old)
}
