package margin

import (
	"fmt"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A Write is an operation that needs space, and that the primary has not yet ordered.
type Write struct {
	Volume     chunk.VolumeID
	Attachment uint64 // 0 for a flatten
	Bytes      uint64
	Growth     uint64 // the part of Bytes that needs new space
}

// A Drive is the source of a Member's information. Its methods must not wait for the network.
type Drive interface {
	// Refresh asks for a report, which the caller passes to [Member.Report].
	Refresh()
	// Ask requests a grant, and calls done with the reply or an error.
	Ask(req wire.Grow, done func(wire.Grant, error))
}

// maxGrants bounds the volumes whose grants a Member stores.
const maxGrants = 1 << 14

// A Member is what a primary knows about the space on one drive. It is safe for concurrent use.
//
// It never makes a write wait, because that would reorder the write with its own retry. If it needs a report or
// a grant, it requests that and returns [chunk.ErrNotReady].
type Member struct {
	Drive Drive

	mu       sync.Mutex
	report   wire.Alive
	admitted uint64 // bytes, ever
	reported uint64 // the part of admitted that report includes
	grants   map[chunk.VolumeID]*grant
}

// A grant is what is left of the drive's grants to one volume.
type grant struct {
	wire.Grant
	asking  bool
	refused *uint64 // the attachment whose last request the drive has refused, or nil
}

var (
	errAwaitsDrive = fmt.Errorf("%w: the drive has not yet confirmed its free space", chunk.ErrNotReady)
	errFull        = fmt.Errorf("%w: the drive is full", chunk.ErrNoSpace)
	errNoPortion   = fmt.Errorf("%w: the drive is full but for its margin, and the volume has used its portion of that", chunk.ErrNoSpace)
	errStarved     = fmt.Errorf("%w: the drive has space only for deletions", chunk.ErrNotReady)
	errNoReserve   = fmt.Errorf("%w: the drive is full, and has less than half of its reserve", chunk.ErrNoSpace)
)

// Admitted returns the value that the caller must pass to Report, if it requests a report now.
func (m *Member) Admitted() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.admitted
}

// Report records a report of the drive.
func (m *Member) Report(report wire.Alive, admitted uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.report, m.reported = report, max(m.reported, admitted)
}

// CheckTrim returns [chunk.ErrNotReady] if a trim that hides data must wait, because its index entries would take the
// space that the drive needs to delete anything.
func (m *Member) CheckTrim() error {
	m.Drive.Refresh()
	m.mu.Lock()
	defer m.mu.Unlock()
	if r := m.report.Reserve; r != nil && r.Starved {
		return errStarved
	}
	return nil
}

// Roomy reports whether a write of n bytes fits outside the margin, so that its growth does not matter.
func (m *Member) Roomy(n uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.roomy(n)
}

func (m *Member) roomy(n uint64) bool {
	if m.report.Margin == 0 {
		return !Full(m.report.Room)
	}
	return n <= credit(freeBytes(m.report.Room), m.report.Margin)
}

// Check returns nil if the drive accepts a write. The caller must call Charge if it orders the write.
func (m *Member) Check(w Write) error {
	need, err := m.check(w)
	if need.report {
		m.Drive.Refresh()
	}
	if need.grant != nil {
		m.Drive.Ask(wire.Grow{Volume: w.Volume, Attachment: w.Attachment, Bytes: w.Growth}, func(reply wire.Grant, err error) {
			m.granted(need.grant, w.Attachment, reply, err)
		})
	}
	if need.grant != nil || need.report {
		_, err = m.review(w) // the primary's own drive replies at once
	}
	return err
}

// A need is what a Member should request from its drive.
type need struct {
	report bool
	grant  *grant // the entry for the reply
}

// check judges a write, and marks a grant that it needs as requested.
func (m *Member) check(w Write) (need, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n, err := m.judge(w)
	if n.grant != nil {
		n.grant.asking = true
	}
	return n, err
}

func (m *Member) review(w Write) (need, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.judge(w)
}

// judge returns the verdict about a write as of the last report. mu must be held.
func (m *Member) judge(w Write) (need, error) {
	r := m.report
	free := freeBytes(r.Room)
	switch roomy := m.roomy(w.Bytes); {
	case roomy && r.Margin == 0:
		return need{}, nil
	case roomy:
		return m.spend(w.Bytes, credit(free, r.Margin))
	case r.Reserve == nil, w.Growth > 0 && Full(r.Room):
		return need{report: true}, errFull
	case w.Growth == 0:
		allowed := credit(free+r.Reserve.Left, r.Reserve.Size/2)
		if w.Bytes > allowed {
			return need{report: true}, errNoReserve
		}
		return m.spend(w.Bytes, allowed)
	}
	g := m.grantOf(w.Volume)
	if allowed := credit(free, g.Floor); w.Growth <= min(g.Bytes, allowed) {
		return m.spend(w.Growth, allowed)
	}
	n := need{report: true}
	if !g.asking {
		n.grant = g
	}
	if g.refused != nil && *g.refused == w.Attachment {
		return n, errNoPortion
	}
	return n, errAwaitsDrive
}

// spend judges n bytes against the credit that the last report gives. It asks for the next report when half of that
// is used, so that writes rarely wait for one. mu must be held.
func (m *Member) spend(n, allowed uint64) (need, error) {
	used := m.admitted - m.reported + n
	if used > allowed {
		return need{report: true}, errAwaitsDrive
	}
	return need{report: used > allowed/2}, nil
}

// grantOf returns the entry of a volume, which it creates if necessary. mu must be held.
func (m *Member) grantOf(id chunk.VolumeID) *grant {
	g := m.grants[id]
	if g != nil {
		return g
	}
	if m.grants == nil || len(m.grants) >= maxGrants {
		m.grants = make(map[chunk.VolumeID]*grant)
	}
	g = new(grant)
	m.grants[id] = g
	return g
}

// granted records the drive's reply.
func (m *Member) granted(g *grant, attachment uint64, reply wire.Grant, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	g.asking = false
	switch {
	case err != nil:
	case reply.Bytes == 0:
		g.refused = &attachment
	case reply.Floor < g.Floor: // the rest of a portion must not be spent below its floor
		g.Grant, g.refused = reply, nil
	default:
		g.Bytes, g.Floor, g.refused = g.Bytes+reply.Bytes, reply.Floor, nil
	}
}

// Charge records that the primary has ordered a write.
func (m *Member) Charge(w Write) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.admitted += w.Bytes
	switch g := m.grants[w.Volume]; {
	case g == nil:
	case m.roomy(w.Bytes):
		g.refused = nil
	default:
		g.Bytes -= min(g.Bytes, w.Growth)
	}
}
