package layout

import (
	"cmp"
	"encoding/binary"
	"slices"
)

// A placement records where a store's journal is. It is part of the format file, so one rename commits each
// change. Format 7 has only the field moves. Format 8 adds the others, little-endian:
//
//	u8  flags: 1 if lost, 2 if recovering
//	u64 from
//	u64 move of current
//	u64 move of previous
//	    assigned, the directories of current and previous, and leftover, each as u16 length and bytes
type placement struct {
	// moves is the number of the latest move. It is saved before a journal gets that number, so no two have the same.
	moves uint64
	// assigned is the directory in which the journal belongs, or "" for the drive. A clean stop does not change it.
	assigned string

	current  site
	previous site   // has the segments before from
	from     uint64 // 0 except during a move

	leftover string // a directory that may have obsolete files, or ""
	lost     bool   // the operator has confirmed the loss of the journal, and no new one has a checkpoint yet
	// recovering means that the recovery from a loss is incomplete. Earlier versions would not continue it.
	recovering bool
}

// A site is a directory with segments of the journal. The zero value is the store's drive.
type site struct {
	dir  string
	move uint64 // the number in its owner file
}

func (s site) String() string { return cmp.Or(s.dir, "the drive") }

// maxJournalPath is the length, in bytes, of the longest path of a journal's directory.
const maxJournalPath = 1024

// fitsFormat7 reports whether the store has nothing to do with any journal device.
func (p placement) fitsFormat7() bool { return p == placement{moves: p.moves} }

// assign changes the directory in which the journal belongs. The files in the previous one become leftovers.
func (p *placement) assign(dir string) {
	if p.assigned != dir {
		p.assigned, p.leftover = dir, p.assigned
	}
}

// Needs returns the directories without which the store cannot open.
func (f Format) Needs() []string {
	return slices.DeleteFunc([]string{f.journal.current.dir, f.journal.previous.dir}, func(dir string) bool { return dir == "" })
}

// JournalDir returns the directory in which the journal belongs, or "" for the drive.
func (f Format) JournalDir() string { return f.journal.assigned }

// LastMove returns the number of the journal's latest move.
func (f Format) LastMove() uint64 { return f.journal.moves }

// JournalLost reports whether the loss of the journal is confirmed, and no new one has a checkpoint yet.
func (f Format) JournalLost() bool { return f.journal.lost }

// WithJournalLost returns the format that confirms the loss of the journal. It needs no device.
func (f Format) WithJournalLost() Format {
	f.journal = placement{moves: f.journal.moves, assigned: f.journal.assigned, lost: true}
	return f
}

const (
	flagLost = 1 << iota
	flagRecovering
)

func (p placement) appendTo(b []byte) []byte {
	le := binary.LittleEndian
	var flags byte
	if p.lost {
		flags |= flagLost
	}
	if p.recovering {
		flags |= flagRecovering
	}
	b = append(b, flags)
	for _, n := range []uint64{p.from, p.current.move, p.previous.move} {
		b = le.AppendUint64(b, n)
	}
	for _, dir := range []string{p.assigned, p.current.dir, p.previous.dir, p.leftover} {
		b = append(le.AppendUint16(b, uint16(len(dir))), dir...)
	}
	return b
}

// decode sets the fields that appendTo has encoded, and reports whether b is valid.
func (p *placement) decode(b []byte) bool {
	const fixed = 25
	le := binary.LittleEndian
	if len(b) < fixed || b[0] > flagLost|flagRecovering {
		return false
	}
	p.lost, p.recovering = b[0]&flagLost != 0, b[0]&flagRecovering != 0
	p.from, p.current.move, p.previous.move = le.Uint64(b[1:]), le.Uint64(b[9:]), le.Uint64(b[17:])
	b = b[fixed:]
	for _, dir := range []*string{&p.assigned, &p.current.dir, &p.previous.dir, &p.leftover} {
		if len(b) < 2 || len(b) < 2+int(le.Uint16(b)) {
			return false
		}
		end := 2 + int(le.Uint16(b))
		*dir, b = string(b[2:end]), b[end:]
	}
	return len(b) == 0
}
