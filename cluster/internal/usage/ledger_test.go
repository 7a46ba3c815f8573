package usage

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// fullSize is the number of volumes among a million records.
const fullSize = 400_000

var (
	start     = time.Unix(1e9, 0)
	someLives = space.Lives{{From: 1}: 1}
	first     = chunk.CopysetRange{Count: 1}
	second    = chunk.CopysetRange{First: 1, Count: 1}
)

// beginTerm returns the ledger of a new leader that has found some volumes.
func beginTerm(volumes int) *Ledger {
	l := New(start)
	for id := range chunk.VolumeID(volumes) {
		l.MarkStale(id)
	}
	l.Polled(start)
	return l
}

// measureAll stores results until no volume waits, and returns their number.
func measureAll(l *Ledger, result func(chunk.VolumeID) Volume) (measurements int) {
	for {
		ids := l.Next(map[chunk.CopysetRange]bool{first: true}, 256)
		if len(ids) == 0 {
			return measurements
		}
		for _, id := range ids {
			l.Store(id, result(id))
		}
		measurements += len(ids)
	}
}

// A cost that grew with the square of the volumes would make this test time out.
func TestMeasurementsFollowTheChanges(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, family := range []int{10, fullSize} {
		shared := uint64(1)
		flattened := func(id chunk.VolumeID) Volume {
			return Volume{User: "ann", Root: id - id%chunk.VolumeID(family), Lives: someLives, Shared: shared, Part: shared}
		}

		l := beginTerm(fullSize)
		if got := measureAll(l, flattened); got != fullSize {
			t.Errorf("a term with families of %d begins with %d measurements", family, got)
		}

		// One report reveals a change of all relatives. The last round finds that nothing has changed again.
		shared++
		l.MarkAltered(3)
		if got := measureAll(l, flattened); got != 1+2*family {
			t.Errorf("a change in a family of %d takes %d measurements", family, got)
		}
		if by, _ := l.ByUser(); by["ann"] != uint64(fullSize+family)*chunk.BlockSize {
			t.Errorf("with families of %d, ann has %d bytes", family, by["ann"])
		}
	}
}

func TestRelativesAreOutdatedUntilTheyAreMeasured(t *testing.T) {
	t.Parallel()
	l := beginTerm(2)
	measureAll(l, func(chunk.VolumeID) Volume { return Volume{Lives: someLives} })

	l.MarkAltered(1)
	l.Store(1, Volume{Lives: someLives, Shared: 1})
	l.Polled(start.Add(time.Minute))
	if _, at := l.Lives(0); !at.Equal(start) || !l.Busy() {
		t.Errorf("the root counts as correct at %v", at)
	}
}

func TestOfflineRangeDelaysNoOther(t *testing.T) {
	t.Parallel()
	l, ranges := beginTerm(2), []chunk.CopysetRange{first, second}
	if _, known := l.ByRange(ranges); known {
		t.Error("the space is known before the first measurement")
	}

	l.Defer(1, second)
	measureAll(l, func(chunk.VolumeID) Volume { return Volume{Copysets: first, Lives: someLives, Part: 1} })
	by, _ := l.ByRange(ranges)
	if _, at := l.Lives(1); !maps.Equal(by, map[chunk.CopysetRange]uint64{first: chunk.BlockSize}) || !at.IsZero() {
		t.Errorf("the ranges have %v, and the deferred volume is correct at %v", by, at)
	}

	l.MarkAllStale()
	if got := l.Next(nil, 10); len(got) != 2 {
		t.Errorf("after the range has returned, %v wait", got)
	}
}

func TestSumsMatchTheVolumes(t *testing.T) {
	t.Parallel()
	random := testseed.Rand(t, 0)
	l, model := beginTerm(0), map[chunk.VolumeID]Volume{}
	l.Next(nil, 1)

	for range 5000 {
		id := chunk.VolumeID(random.IntN(20))
		if random.IntN(3) == 0 {
			l.Forget(id)
			delete(model, id)
		} else {
			model[id] = Volume{User: fmt.Sprint(random.IntN(8)), Root: id % 3, Lives: someLives, Part: random.Uint64N(3)}
			l.Store(id, model[id])
		}

		want := map[string]uint64{}
		for _, v := range model {
			want[v.User] += v.Bytes()
		}
		if got, _ := l.ByUser(); !maps.Equal(got, want) {
			t.Fatalf("the users have %v, want %v", got, want)
		}
	}

	for id := range model {
		l.Forget(id)
	}
	if left := len(l.found) + len(l.clones) + len(l.byUser) + len(l.byRange); left != 0 {
		t.Errorf("an empty ledger has %d entries", left)
	}
}
