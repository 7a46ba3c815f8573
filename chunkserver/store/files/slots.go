package files

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// SlotFile is the file that slots are in: one after the other, sparse.
const SlotFile = "slots"

// MakeSlots makes the file of slots, durably, unless there is one.
func (f *Set) MakeSlots() error {
	if _, err := f.fs.Links(SlotFile); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	file, err := f.fs.Create(SlotFile)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close(), f.fs.SyncDir("."))
}

// OpenSlots opens the file of slots, and returns the slot behind the last that was written.
func (f *Set) OpenSlots() (end slots.ID, err error) {
	if f.slots, err = f.fs.Open(SlotFile); err != nil {
		return 0, err
	}
	if f.past, err = f.openPast(); err != nil {
		return 0, err
	}
	for range laneWrites {
		file, err := f.openPast()
		if err != nil {
			return 0, err
		}
		f.lane.files <- file
	}
	size, err := f.slots.Size()
	return slots.ID((size+chunk.PartSize-1)/chunk.PartSize) + 1, err // of the last one a crash may have left less
}

// openPast opens the file of slots for whole blocks that go past the cache.
func (f *Set) openPast() (vfs.File, error) {
	file, err := f.fs.Open(SlotFile)
	if err == nil {
		file.PassCache()
	}
	return file, err
}

// ReadPast fills p, whole blocks of memory, from a slot and those behind it, past the cache.
func (f *Set) ReadPast(id slots.ID, p []byte) error { return f.past.ReadAt(p, offset(id, 0)) }

// InSlot returns the file of slots for reading the blocks that lie in one. Release must follow.
func (f *Set) InSlot(id slots.ID) *File {
	file := inSlots.Get().(*File)
	file.file, file.slot = f.slots, id
	return file
}

// inSlots pools the Files that InSlot returns.
var inSlots = sync.Pool{New: func() any { return new(File) }}

// WriteSlots returns when data is durable in slots, part by part.
func (f *Set) WriteSlots(in []slots.ID, data []byte) error {
	for len(in) > 0 {
		n := slots.Neighbours(in)
		if err := f.lane.write(offset(in[0], 0), data[:n*chunk.PartSize]); err != nil {
			return fmt.Errorf("write slot %d: %w", in[0], err)
		}
		in, data = in[n:], data[n*chunk.PartSize:]
	}
	return nil
}

// ReadSlots returns what slots have, part by part.
func (f *Set) ReadSlots(in []slots.ID) ([]byte, error) {
	data := make([]byte, len(in)*chunk.PartSize)
	for i, id := range in {
		if err := f.slots.ReadAt(data[i*chunk.PartSize:][:chunk.PartSize], offset(id, 0)); err != nil {
			return nil, fmt.Errorf("read slot %d: %w", id, err)
		}
	}
	return data, nil
}

// RepairSlot puts back what a block of a part was that lies in a slot.
func (f *Set) RepairSlot(id slots.ID, block int, content []byte) error {
	return f.lane.write(offset(id, block), content)
}

// mostPunched is how many slots are given back at once. All writes to the file wait meanwhile.
const mostPunched = 64

// PunchSlots gives back the room of slots, in ascending order.
func (f *Set) PunchSlots(ids []slots.ID) error {
	for len(ids) > 0 {
		n := slots.Neighbours(ids[:min(len(ids), mostPunched)])
		if err := f.slots.Punch(offset(ids[0], 0), int64(n)*chunk.PartSize); err != nil {
			return err
		}
		ids = ids[n:]
	}
	return nil
}

// PunchInSlot frees n blocks, from first on, of a part that lies in a slot.
func (f *Set) PunchInSlot(id slots.ID, first, n int) error {
	f.punched.Store(true)
	return f.slots.Punch(offset(id, first), int64(n)*chunk.BlockSize)
}

// closeSlots closes the slot file, which must not be in use.
func (f *Set) closeSlots() error {
	var err error
	for _, file := range []vfs.File{f.slots, f.past} {
		if file != nil {
			err = errors.Join(err, file.Close())
		}
	}
	return errors.Join(err, f.lane.close())
}
