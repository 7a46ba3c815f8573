package fsm

import "github.com/localsnap/localsnap/chunkserver/chunk"

// Growth names the volumes that have grown most on one class of drives. The leader measures volumes in
// memory, so the next leader could not otherwise tell which of them has filled a pool.
type Growth struct {
	Class     string
	Since     uint64     // microseconds since the epoch
	Baselines []Baseline // sorted by volume
}

// Baseline is the space that a volume used at Growth.Since. The volume may no longer exist.
type Baseline struct {
	Volume chunk.VolumeID
	Bytes  uint64
}

// RecordGrowth replaces the Growth of all classes.
type RecordGrowth struct {
	Classes []Growth
}

var keyGrowth = []byte("growth")

// Growth returns the classes of the last RecordGrowth.
func (s *State) Growth() []Growth {
	classes, _ := lookUp[[]Growth](s.bucket(bucketMeta), keyGrowth)
	return classes
}

func (c RecordGrowth) apply(s *State) (any, error) {
	putMeta(s, keyGrowth, c.Classes)
	return nil, nil
}
