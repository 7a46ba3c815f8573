package usage

import (
	"fmt"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// imageBlocks is divisible by each number of owners up to 12.
const imageBlocks = 27720

// member returns the measurement of a volume with some blocks of its own, while so many volumes share the image, which
// is volume 0.
func member(id chunk.VolumeID, user string, owners int, own uint64) Volume {
	v := Volume{User: user, Copysets: first, Lives: someLives, Part: own}
	switch {
	case int(id) >= owners:
	case owners == 1:
		v.Part += imageBlocks
	default:
		v.Shared, v.Divided = imageBlocks, imageBlocks/uint64(owners)
		v.Part += v.Divided
		if id == 0 {
			v.First = imageBlocks
		}
	}
	return v
}

// published returns the sums of the users, the range and the footprints, in blocks.
func published(l *Ledger) (users, pool, volumes uint64) {
	byUser, _ := l.ByUser()
	for _, bytes := range byUser {
		users += bytes
	}
	byRange, _ := l.ByRange([]chunk.CopysetRange{first})
	footprints, _, _ := l.Footprints("")
	for f := range footprints {
		volumes += f.Bytes
	}
	return users / chunk.BlockSize, byRange[first] / chunk.BlockSize, volumes / chunk.BlockSize
}

func TestFlattensRaiseNoSum(t *testing.T) {
	t.Parallel()
	const family = 12
	random := testseed.Rand(t, 0)
	for _, users := range []int{1, 3} {
		l, own := beginTerm(0), make([]uint64, family)
		l.Next(nil, 1)
		written := uint64(0)
		measure := func(id, owners int) {
			more := random.Uint64N(10)
			own[id], written = own[id]+more, written+more
			l.Store(chunk.VolumeID(id), member(chunk.VolumeID(id), fmt.Sprint(id%users), owners, own[id]))
		}
		measure(0, 1)

		for owners := 2; owners <= family; owners++ {
			measure(owners-1, owners)
			measure(random.IntN(family), owners)
			charged, pool, volumes := published(l)
			truth := imageBlocks + written
			tooLow := charged < written || users == 1 && charged < truth
			if tooLow || charged > truth || volumes > truth || pool != truth {
				t.Fatalf("with %d owners, %d blocks count as %d for the users, %d for the pool and %d for the volumes", owners, truth, charged, pool, volumes)
			}
		}

		for id := range family {
			measure(id, family)
		}
		want := uint64(imageBlocks / users)
		for id := 0; id < family; id += users {
			want += own[id]
		}
		if by, _ := l.ByUser(); by["0"] != want*chunk.BlockSize {
			t.Errorf("at rest, one of %d users has %d bytes, want %d blocks", users, by["0"], want)
		}

		for id := range chunk.VolumeID(family) {
			l.Forget(id)
		}
		if by, _ := l.ByUser(); len(by)+len(l.shared.families)+len(l.shared.charged) != 0 {
			t.Errorf("an empty ledger has %v and %+v", by, l.shared)
		}
	}
}

func TestAlteredRootJoinsItsClones(t *testing.T) {
	t.Parallel()
	const family = 1000
	l := beginTerm(family)
	measureAll(l, func(id chunk.VolumeID) Volume { return member(id, "ann", family, 0) })
	for id := range chunk.VolumeID(family) {
		l.MarkAltered(id)
	}

	if ids := l.Next(nil, 2); !slices.Contains(ids, 0) || len(ids) > 3 {
		t.Errorf("the batch is %v", ids)
	}
}
