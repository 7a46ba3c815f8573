package fleet

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// halfFullSite returns a site with so many equal disks, which are on machines of their own.
func halfFullSite(t *testing.T, disks int) *site {
	s := newSite(t)
	for machine := range disks {
		s.add(machine, "", terabyte)
	}
	s.fill(0.5)
	return s
}

func (s *site) churning() (replicas int) {
	for _, p := range s.fleet.Presences(s.now) {
		replicas += p.Churning
	}
	return replicas
}

// A drive's own files take space that is neither used nor free, such as the index of many flattened clones.
func TestOwnDataMovesNoReplica(t *testing.T) {
	t.Parallel()
	s, beats := halfFullSite(t, 3), 0
	s.alter = func(_ chunk.ChunkserverID, sign *wire.Heartbeat) {
		beats++
		sign.Free -= uint64(beats%3) * terabyte / 10
	}

	s.add(3, "", terabyte)
	if moved, want := s.rest(), poolSize*copies/4; moved != want || s.churning() != 0 {
		t.Errorf("a fourth disk has moved %d replicas, want %d; %d count as churning", moved, want, s.churning())
	}
}

func TestDiskWithoutSizeHasTheSumAsCapacity(t *testing.T) {
	t.Parallel()
	s := halfFullSite(t, 3)
	old := s.add(3, "", terabyte)
	s.alter = func(id chunk.ChunkserverID, sign *wire.Heartbeat) {
		if id == old {
			sign.Size = 0
		}
	}

	if moved, want := s.rest(), poolSize*copies/4; moved != want {
		t.Errorf("a disk without a measured size has received %d replicas, want %d", moved, want)
	}
}

func TestChurnIsReported(t *testing.T) {
	t.Parallel()
	s := halfFullSite(t, 4)
	resize := func(size float64) {
		s.sizes[4] = size
		s.now = s.now.Add(-growAfter) // so that rest takes no time
		s.rest()
	}

	resize(0.7 * terabyte)
	resize(terabyte)
	if n := s.churning(); n != 0 {
		t.Errorf("after one change and its reversal, %d replicas count as churning", n)
	}

	for range 2 * churnDepartures {
		resize(0.7 * terabyte)
		resize(terabyte)
	}
	if s.churning() == 0 {
		t.Error("replicas move back and forth, but none counts as churning")
	}

	s.now = s.now.Add(2 * seriesGap)
	after := s.churning()
	resize(0.7 * terabyte)
	if after+s.churning() != 0 {
		t.Errorf("%d replicas count as churning after a rest, and %d after the next moves", after, s.churning())
	}
}

func TestOperatorsCauseNoChurn(t *testing.T) {
	t.Parallel()
	s := halfFullSite(t, 3)
	for machine := 3; machine < 3+churnDepartures; machine++ {
		added := s.add(machine, "", terabyte)
		for _, draining := range []bool{false, true, false, true} {
			s.apply(fsm.DrainChunkserver{Chunkserver: added, Draining: draining})
			s.now = s.now.Add(-growAfter)
			s.rest()
		}
	}

	if n := s.churning(); n != 0 {
		t.Errorf("%d replicas count as churning", n)
	}
}

// With many flattened clones, a replica consists mostly of its index.
func TestNoMoveToADiskThatCannotHoldTheIndex(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for machine := range 3 {
		s.add(machine, "", terabyte)
	}
	s.fill(0.001)

	tight := s.add(3, "", terabyte)
	s.alter = func(id chunk.ChunkserverID, sign *wire.Heartbeat) {
		if id == tight {
			sign.Free = terabyte / 200
		} else {
			sign.Index, sign.Free = terabyte/2, terabyte/2
		}
	}
	if moved := s.rest(); moved != 0 {
		t.Errorf("%d replicas have moved", moved)
	}
}
