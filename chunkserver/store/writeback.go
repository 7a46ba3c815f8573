package store

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

// The methods in this file need applying to be held.

// maxBatchBytes bounds a write-back batch. No record is applied while its blocks are placed.
const maxBatchBytes = 8 << 20

// buffered copies a block to the write-back buffer and returns its location.
func (s *Store) buffered(content []byte) index.Location {
	return index.Buffered + index.Location(s.buffer.Add(content))
}

func (s *Store) writeBackIfFull() error {
	if !s.throttle() {
		return nil
	}
	if s.capturing.Load() { // the checkpoint starts this batch, and would otherwise wait for it with applying held
		return s.buffer.Wait()
	}
	return s.writeBack()
}

// throttle slows the writers while the drive is behind, and reports whether the open batch is complete.
func (s *Store) throttle() (complete bool) {
	if s.journal.OnDevice() {
		if d := s.speed.Drive(); !d.Replaying() {
			size := d.DelayedBatch(s.batch)
			s.buffer.Delay(size, d.HealthyWriteBack())
			return s.buffer.Len() >= size && !s.buffer.Writing()
		}
	}
	s.buffer.Throttle(s.batch)
	return s.buffer.Len() >= s.batch
}

// writeBack gives the buffered blocks their addresses, in order of volume and position, and starts
// writing them. It first waits for the previous batch.
func (s *Store) writeBack() error {
	if s.buffer.Len() == 0 {
		return nil
	}
	if err := s.buffer.Wait(); err != nil {
		return fmt.Errorf("write back: %w", err)
	}
	if _, err := s.measure(); err != nil {
		return err
	}
	if err := s.index.Settle(s.place); err != nil {
		return err
	}
	s.gathering = false
	pace := s.speed.Drive().WriteBackPace()
	pace.Stepped = s.speed.Stepped
	s.buffer.Start(pace)
	return nil
}

// place gives the buffered blocks of one part their addresses. The newest block at each position
// comes first, and a complete set of those gets a slot of its own, where one read finds it.
func (s *Store) place(entries []index.Entry) (err error) {
	var (
		newest [chunk.PartBlocks]*index.Location
		older  []*index.Location
		n      int
	)
	for i := range entries {
		for j := range index.Each(entries[i].Data) {
			switch at := &entries[i].Locations[j]; {
			case *at < index.Buffered:
			case s.buffer.Placed(uint64(*at-index.Buffered)) != 0: // shared with a volume placed before
				*at = index.Location(s.buffer.Placed(uint64(*at - index.Buffered)))
			case newest[j] == nil:
				newest[j] = at
				n++
			default:
				older = append(older, at)
			}
		}
	}
	addrs := s.addrs[:0]
	if n == chunk.PartBlocks {
		for _, slot := range s.data.Claim(1) {
			for j := range blockspace.Addr(n) {
				addrs = append(addrs, blockspace.First(slot)+j)
			}
		}
	}
	if addrs, err = s.data.Allocate(addrs, n-len(addrs), s.gathering); err != nil {
		return err
	}
	if addrs, err = s.data.Allocate(addrs, len(older), s.gathering); err != nil {
		return err
	}
	s.addrs = addrs
	for _, list := range [][]*index.Location{newest[:], older} {
		for _, at := range list {
			if at == nil {
				continue
			}
			number := uint64(*at - index.Buffered)
			if s.buffer.Placed(number) == 0 {
				s.buffer.Place(number, addrs[0])
			} else {
				s.index.Discard(addrs[0])
			}
			*at, addrs = index.Location(s.buffer.Placed(number)), addrs[1:]
		}
	}
	return nil
}
