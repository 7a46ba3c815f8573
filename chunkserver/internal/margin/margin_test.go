package margin

import (
	"errors"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	kib = 1 << 10
	mib = 1 << 20
	gib = 1 << 30

	size    = 256 * mib // of the model's margin
	portion = size / portionShare
	reserve = 64 * mib
)

func TestStart(t *testing.T) {
	for capacity, want := range map[uint64]uint64{100 * mib: 25 * mib, gib: 64 * mib, 500 * gib: 10 * gib, 20000 * gib: 32 * gib} {
		if got := Start(capacity) - MinFree; got != want {
			t.Errorf("a drive of %d bytes has a margin of %d, want %d", capacity, got, want)
		}
	}
}

// A model is a drive with three primaries, which learn of its space only when they ask.
type model struct {
	now       time.Time
	free      int64 // negative once the reserve is in use
	ledger    Ledger
	primaries [3]Member
	writes    int
}

type modelDrive struct {
	*model
	primary *Member
}

func (d modelDrive) Refresh() { d.primary.Report(d.measure(), d.primary.Admitted()) }

func (d modelDrive) Ask(req wire.Grow, done func(wire.Grant, error)) {
	done(d.ledger.Grant(d.now, d.measure(), req), nil)
}

func newModel(free int64) *model {
	m := &model{now: time.Unix(1e9, 0), free: free}
	m.ledger.Enter(100)
	for i := range m.primaries {
		p := &m.primaries[i]
		p.Drive = modelDrive{m, p}
		p.Drive.Refresh()
	}
	return m
}

func (m *model) measure() wire.Alive {
	return wire.Alive{
		Room: chunk.Room{Bytes: uint64(max(0, m.free)), Files: chunk.Boundless}, Margin: MinFree + size,
		Reserve: &wire.Reserve{Size: reserve, Left: uint64(reserve + min(0, m.free))},
	}
}

// write sends a write to the next primary, and retries it as a gateway does.
func (m *model) write(w Write) (err error) {
	m.writes++
	p := &m.primaries[m.writes%len(m.primaries)]
	for range 3 {
		if err = p.Check(w); err == nil {
			p.Charge(w)
			m.free -= int64(w.Bytes)
			return nil
		}
	}
	return err
}

// grow lets a volume grow until it is refused, and returns the bytes that it has added.
func (m *model) grow(t *testing.T, volume chunk.VolumeID, attachment, step uint64) (added uint64) {
	t.Helper()
	for {
		if err := m.write(Write{volume, attachment, step, step}); errors.Is(err, chunk.ErrNoSpace) {
			return added
		} else if err != nil {
			t.Fatal(err)
		}
		added += step
	}
}

func expectAbout(t *testing.T, what string, got, want uint64) {
	t.Helper()
	if got+2*mib < want || got > want+2*mib {
		t.Errorf("%s: %d KiB, want about %d KiB", what, got/kib, want/kib)
	}
}

func TestVolumeThatFillsTheDriveStopsFirst(t *testing.T) {
	m := newModel(MinFree + size + 100*mib)
	expectAbout(t, "the log's growth", m.grow(t, 1, 1, mib), 100*mib+portion)
	for range 5 * 3600 { // a database that adds half of a portion per hour
		m.now = m.now.Add(time.Second)
		if err := m.write(Write{2, 2, 8 * kib, portion / 2 / 3600}); err != nil {
			t.Fatal(err)
		}
		m.free += 8*kib - portion/2/3600 // a checkpoint
		if added := m.grow(t, 1, 1, mib); added > 0 {
			t.Fatalf("the log has added %d bytes while it waited", added)
		}
	}
	m.now = m.now.Add(period/2 + waitGap)
	expectAbout(t, "the log's growth after half an hour without a write", m.grow(t, 1, 1, 64*kib), portion/2)
}

func TestSecondHalfServesNewAttachments(t *testing.T) {
	m := newModel(MinFree + size - 1)
	var all uint64
	for volume := range chunk.VolumeID(40) {
		all += m.grow(t, volume, 1, 64*kib)
	}
	expectAbout(t, "the growth of all volumes", all, size/2)
	expectAbout(t, "the growth of a new attachment", m.grow(t, 1, 101, 64*kib), size/rescueShare)
	expectAbout(t, "the growth of the next one", m.grow(t, 1, 102, 64*kib), 0)
	expectAbout(t, "the growth of a volume's first attachment", m.grow(t, 50, 103, 64*kib), size/rescueShare)
	m.now = m.now.Add(period)
	expectAbout(t, "the growth of an old attachment after an hour", m.grow(t, 1, 102, 64*kib), 0)
	expectAbout(t, "the growth of a new one then", m.grow(t, 1, 104, 64*kib), size/rescueShare)
	for volume := range chunk.VolumeID(40) {
		m.grow(t, volume, 200, 64*kib)
	}
	if m.free < MinFree {
		t.Errorf("the rescues have left %d bytes", m.free)
	}
}

// A volume that is attached while the drive is in its margin can still be rescued after it has used its portion.
func TestRunawayKeepsItsRescue(t *testing.T) {
	m := newModel(MinFree + size - 1)
	expectAbout(t, "the first attachment's growth", m.grow(t, 1, 101, mib), portion)
	expectAbout(t, "the second attachment's growth", m.grow(t, 1, 102, mib), size/rescueShare)
}

func TestOverwritesLeaveHalfOfTheReserve(t *testing.T) {
	m := newModel(0)
	for m.write(Write{Volume: 1, Attachment: 1, Bytes: 256 * kib}) == nil {
	}
	expectAbout(t, "the use of the reserve", uint64(-m.free), reserve/2)
	if m.free < -reserve/2 {
		t.Errorf("%d bytes of the reserve are in use", -m.free)
	}
	m.free = 0 // a checkpoint
	if err := m.write(Write{Volume: 1, Attachment: 1, Bytes: mib}); err != nil {
		t.Errorf("after a checkpoint: %v", err)
	}
}

// silentDrive sends no further report or grant.
type silentDrive struct{}

func (silentDrive) Refresh()                               {}
func (silentDrive) Ask(wire.Grow, func(wire.Grant, error)) {}

func TestVerdictsOfOneReport(t *testing.T) {
	room := func(bytes uint64) chunk.Room { return chunk.Room{Bytes: bytes, Files: 1} }
	whole := &wire.Reserve{Size: reserve, Left: reserve}
	for _, test := range []struct {
		name              string
		report            wire.Alive
		growth, overwrite error
	}{
		{"an older member with space", wire.Alive{Room: room(MinFree)}, nil, nil},
		{"an older member that is full", wire.Alive{Room: room(MinFree - 1)}, chunk.ErrNoSpace, chunk.ErrNoSpace},
		{"a full member before the margin applies", wire.Alive{Reserve: whole}, chunk.ErrNoSpace, nil},
		{"a member in its margin", wire.Alive{Room: room(size), Margin: 2 * size, Reserve: whole}, chunk.ErrNotReady, nil},
		{"a member without inodes", wire.Alive{Room: chunk.Room{Bytes: gib}, Margin: size, Reserve: whole}, chunk.ErrNoSpace, nil},
		{"a member without half of its reserve", wire.Alive{Reserve: &wire.Reserve{Size: reserve, Left: reserve / 2}}, chunk.ErrNoSpace, chunk.ErrNoSpace},
	} {
		m := Member{Drive: silentDrive{}}
		m.Report(test.report, 0)
		if err := m.Check(Write{1, 1, mib, mib}); !errors.Is(err, test.growth) {
			t.Errorf("%s: growth gets %v, want %v", test.name, err, test.growth)
		}
		if err := m.Check(Write{1, 1, mib, 0}); !errors.Is(err, test.overwrite) {
			t.Errorf("%s: an overwrite gets %v, want %v", test.name, err, test.overwrite)
		}
	}
}

// Without further reports, a primary admits only a part of the space that the last one has shown.
func TestWritesCountUntilTheNextReport(t *testing.T) {
	m := Member{Drive: silentDrive{}}
	m.Report(wire.Alive{Reserve: &wire.Reserve{Size: reserve, Left: reserve}}, 0)
	w := Write{Volume: 1, Attachment: 1, Bytes: mib}
	for m.Check(w) == nil && m.Admitted() < reserve {
		m.Charge(w)
	}
	if err := m.Check(w); m.Admitted() != reserve/2/creditShare || !errors.Is(err, chunk.ErrNotReady) {
		t.Errorf("after %d bytes: %v", m.Admitted(), err)
	}
}
