package margin

import (
	"errors"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A remoteDrive records a Member's requests, so that a test can reply later.
type remoteDrive struct {
	refreshes int
	replies   []func(wire.Grant, error)
}

func (d *remoteDrive) Refresh() { d.refreshes++ }

func (d *remoteDrive) Ask(_ wire.Grow, done func(wire.Grant, error)) {
	d.replies = append(d.replies, done)
}

// reportOfFree returns the report of the model's drive with some free space.
func reportOfFree(free int64) wire.Alive { return (&model{free: free}).measure() }

// The free space of a drive in each half of its margin.
const inFirstHalf, inSecondHalf = MinFree + size - 1, MinFree + size/2 - 1

var smallGrowth = Write{Volume: 1, Attachment: 1, Bytes: 4 * kib, Growth: 4 * kib}

func remoteMember(free int64) (*Member, *remoteDrive) {
	d := new(remoteDrive)
	m := &Member{Drive: d}
	m.Report(reportOfFree(free), 0)
	return m, d
}

func expectVerdict(t *testing.T, m *Member, w Write, want error) {
	t.Helper()
	if err := m.Check(w); !errors.Is(err, want) {
		t.Fatalf("%+v gets %v, want %v", w, err, want)
	}
}

// Each request takes bytes from the volume's portion, so retries must not send more of them.
func TestOneRequestPerVolumeIsInFlight(t *testing.T) {
	m, d := remoteMember(inFirstHalf)
	for range 3 {
		expectVerdict(t, m, smallGrowth, chunk.ErrNotReady)
	}
	if len(d.replies) != 1 {
		t.Fatalf("three attempts have sent %d requests", len(d.replies))
	}
	d.replies[0](wire.Grant{}, errors.New("the connection has ended"))
	expectVerdict(t, m, smallGrowth, chunk.ErrNotReady) // a lost request is no refusal
	if len(d.replies) != 2 {
		t.Fatalf("after a lost request, %d have been sent", len(d.replies))
	}
	d.replies[1](wire.Grant{Bytes: 4 * kib, Floor: MinFree}, nil)
	expectVerdict(t, m, smallGrowth, nil)
	m.Charge(smallGrowth)
	expectVerdict(t, m, smallGrowth, chunk.ErrNotReady)
}

func TestOwnDriveNeedsNoRetry(t *testing.T) {
	expectVerdict(t, &newModel(inFirstHalf).primaries[0], smallGrowth, nil)
	expectVerdict(t, &newModel(inSecondHalf).primaries[0], smallGrowth, chunk.ErrNoSpace)

	freed := newModel(0)
	freed.free = gib
	expectVerdict(t, &freed.primaries[0], smallGrowth, nil)
}

func TestRefusalEndsWithTheAttachmentOrTheShortage(t *testing.T) {
	m, d := remoteMember(inFirstHalf)
	expectVerdict(t, m, smallGrowth, chunk.ErrNotReady)
	d.replies[0](wire.Grant{}, nil)
	expectVerdict(t, m, smallGrowth, chunk.ErrNoSpace)
	next := smallGrowth
	next.Attachment++
	expectVerdict(t, m, next, chunk.ErrNotReady)

	m.Report(reportOfFree(gib), m.Admitted())
	m.Charge(smallGrowth)
	m.Report(reportOfFree(inFirstHalf), m.Admitted())
	expectVerdict(t, m, smallGrowth, chunk.ErrNotReady)
}

func TestRestOfPortionIsNotSpentInSecondHalf(t *testing.T) {
	m, d := remoteMember(inFirstHalf)
	expectVerdict(t, m, smallGrowth, chunk.ErrNotReady)
	d.replies[0](wire.Grant{Bytes: mib, Floor: MinFree + size/2}, nil)
	m.Report(reportOfFree(inSecondHalf), 0)
	expectVerdict(t, m, smallGrowth, chunk.ErrNotReady)
	d.replies[1](wire.Grant{Bytes: 4 * kib, Floor: MinFree}, nil)
	expectVerdict(t, m, smallGrowth, nil)
	m.Charge(smallGrowth)
	expectVerdict(t, m, smallGrowth, chunk.ErrNotReady)
}

func TestReportIsRequestedAtHalfOfTheCredit(t *testing.T) {
	m, d := remoteMember(MinFree + size + creditShare*8*mib)
	w := Write{Volume: 1, Attachment: 1, Bytes: mib, Growth: mib}
	for written := 1; written <= 8; written++ {
		expectVerdict(t, m, w, nil)
		m.Charge(w)
		if want := max(0, written-4); d.refreshes != want {
			t.Fatalf("%d of 8 MiB have caused %d requests, want %d", written, d.refreshes, want)
		}
	}
}

func TestGrantsAreBounded(t *testing.T) {
	m, _ := remoteMember(inFirstHalf)
	for volume := range chunk.VolumeID(maxGrants + 1) {
		expectVerdict(t, m, Write{Volume: volume, Attachment: 1, Bytes: kib, Growth: kib}, chunk.ErrNotReady)
	}
	if len(m.grants) > maxGrants {
		t.Errorf("the member stores %d grants", len(m.grants))
	}
}

// A volume whose account was dropped gets a new portion. That must not happen to one that keeps asking.
func TestOnlyUnusedAccountsAreDropped(t *testing.T) {
	const waiting, gone, newcomer = 1, 2, 3
	var l Ledger
	l.Enter(100)
	now := time.Unix(1e9, 0)
	ask := func(volume chunk.VolumeID) uint64 {
		return l.Grant(now, reportOfFree(inFirstHalf), wire.Grow{Volume: volume, Attachment: 1, Bytes: portion}).Bytes
	}
	if ask(waiting) == 0 || ask(gone) == 0 {
		t.Fatal("a volume has no portion")
	}
	for range 2 * period / waitGap {
		now = now.Add(waitGap)
		ask(waiting)
	}
	ask(newcomer)
	if granted := ask(waiting); granted > 0 {
		t.Errorf("the waiting volume gets %d more bytes", granted)
	}
	if l.accounts[gone] != nil {
		t.Error("the unused account remains")
	}
}

func TestRescueCanBeSpentCompletely(t *testing.T) {
	var l Ledger
	ask := func(bytes uint64) wire.Grant {
		const free = MinFree + creditShare*size/rescueShare // the credit is exactly one rescue
		return l.Grant(time.Unix(1e9, 0), reportOfFree(free), wire.Grow{Volume: 1, Attachment: 1, Bytes: bytes})
	}
	if got, want := ask(size/rescueShare), (wire.Grant{Bytes: size / rescueShare, Floor: MinFree}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if got := ask(1); got.Bytes > 0 {
		t.Errorf("after the rescue, got %+v", got)
	}
}
