package journal

import (
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A store whose index has used up the reserve must still start, save the records that it has replayed, and delete
// data. The only space that it can free without a checkpoint is that of the journal's unused segments. So the journal
// deletes those when it starts, and preallocates none until there is space again.
//
// If the current segment runs out meanwhile, the journal continues in a sparse file. The next checkpoint then frees
// the previous segment.

// yieldSpares deletes spare files while the store lacks space.
func (j *Journal) yieldSpares() error {
	for j.room() < 0 {
		name := j.reusable()
		if name == "" {
			break
		}
		if err := j.remove(name); err != nil {
			return err
		}
	}
	return nil
}

// makeSparse creates a segment without allocating its space.
func (j *Journal) makeSparse(number uint64) (*segment, error) {
	name := freeName(number)
	file, err := j.fs.Create(name)
	if err == nil {
		err = errors.Join(file.WriteAt(zeros[:chunk.BlockSize], j.length-chunk.BlockSize), file.Close())
	}
	if err != nil {
		return nil, fmt.Errorf("create journal segment: %w", err)
	}
	segment, err := makeSegment(j.fs, j.store, number, j.length, name, atOnce)
	if err != nil {
		return nil, err
	}
	segment.sparse = true
	j.allocated.Add(j.length)
	return segment, nil
}

// allocate fills the place of the next batch in a sparse segment with zeros. Unlike the write of the batch, that can
// draw on the reserve files.
func (j *Journal) allocate(number uint64, off, n int64) error {
	file, err := j.fs.Open(SegmentName(number))
	if err != nil {
		return err
	}
	for end := off + n; off < end && err == nil; off += int64(len(zeros)) {
		err = file.WriteAt(zeros[:min(int64(len(zeros)), end-off)], off)
	}
	if err == nil {
		err = file.Sync() // or the zeros could reach the drive after the batch
	}
	return errors.Join(err, file.Close())
}

// mayRunOut reports whether an existing segment has holes that the free space may not fill. Holes alone prove nothing,
// because some file systems store zeros as holes.
func (j *Journal) mayRunOut(number uint64) (bool, error) {
	space, err := j.fs.Space()
	if err != nil || space.Free.Bytes >= 2*uint64(j.length) { // the reserve files take up to half of the free space
		return false, err
	}
	allocated, err := j.isAllocated(SegmentName(number))
	return !allocated, err
}

// isAllocated reports whether a file has the length of a segment, and no hole.
func (j *Journal) isAllocated(name string) (bool, error) {
	file, err := j.fs.Open(name)
	if err != nil {
		return false, err
	}
	size, err := file.Size()
	start, end, unknown := file.Data(0)
	whole := start == 0 && end == size
	return whole && size == j.length, errors.Join(err, unknown, file.Close())
}
