package journal

import (
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A home is a directory of segments and spare files, either on the store's drive or on a journal device.
type home struct {
	fs     vfs.FS
	ahead  vfs.FS       // fs without the reserve, for preallocation
	room   func() int64 // see Budget
	length int64        // of a segment
	device bool         // it retains DeviceSegments files, instead of spared spare ones

	spared    atomic.Int64 // maximum number of spare files
	allocated atomic.Int64 // bytes of all files

	mu        sync.Mutex
	free      []string // spare files that can become segments
	abandoned []uint64 // see hole.go
}

// DeviceSegments is the number of files that a journal preallocates on a device. It creates more only while
// all are in use, which the store prevents with checkpoints.
const DeviceSegments = 16

func unlimited() int64 { return math.MaxInt64 }

func deviceHome(fs vfs.FS, length int64) *home {
	return &home{fs: fs, ahead: fs, room: unlimited, length: length, device: true}
}

// list returns the numbers of the segments that are in use. It adopts all other files as spares.
func (h *home) list(inUse func(number uint64) bool) (numbers []uint64, err error) {
	names, err := h.fs.List(Dir)
	if err != nil {
		return nil, fmt.Errorf("list journal: %w", err)
	}
	for _, name := range names {
		path := Dir + "/" + name
		number, isSegment := parseSegmentName(name)
		switch {
		case strings.HasSuffix(name, freeSuffix):
			err = h.adopt(path, path)
		case !isSegment:
			err = fmt.Errorf("unexpected file %s; move it out of the store", path)
		case inUse(number):
			h.allocated.Add(h.length)
			numbers = append(numbers, number)
		default:
			err = h.adopt(path, freeName(number))
		}
		if err != nil {
			return nil, err
		}
	}
	return numbers, nil
}

// adopt keeps an unused file as a spare with the name free, or deletes it if it is not fully allocated. The length
// is not enough: a power failure can leave holes, and writing a record into one could fail on a full disk.
func (h *home) adopt(name, free string) error {
	whole, err := h.isAllocated(name)
	if err != nil {
		return fmt.Errorf("open unused journal segment: %w", err)
	}
	h.allocated.Add(h.length)
	if !whole {
		return h.remove(name)
	}
	return h.recycle(name, free)
}

// discard turns a segment into a spare, or deletes it. If another program has deleted it, the store must continue, so
// that the operator can still make a backup.
func (h *home) discard(number uint64) error {
	err := h.recycle(SegmentName(number), freeName(number))
	if errors.Is(err, os.ErrNotExist) {
		h.allocated.Add(-h.length)
		return nil
	}
	return err
}

// recycle turns a file into a spare with the name free, or deletes it if there are enough.
func (h *home) recycle(name, free string) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.isSurplus(len(h.free)+1) || slices.Contains(h.free, free) {
		return h.remove(name)
	}
	if name != free {
		if err := h.fs.Rename(name, free); err != nil {
			return fmt.Errorf("free journal segment: %w", err)
		}
	}
	h.free = append(h.free, free)
	return nil
}

// isSurplus reports whether the home can do without the last of a number of spares.
func (h *home) isSurplus(spares int) bool {
	if h.device {
		return h.allocated.Load() > DeviceSegments*h.length
	}
	return spares > int(h.spared.Load())
}

// trim deletes the surplus spares.
func (h *home) trim() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	for len(h.free) > 0 && h.isSurplus(len(h.free)) {
		if err := h.remove(h.free[0]); err != nil {
			return err
		}
		h.free = h.free[1:]
	}
	return nil
}

// remove deletes a segment or a spare.
func (h *home) remove(name string) error {
	if err := h.fs.Remove(name); err != nil && !errors.Is(err, os.ErrNotExist) { // see discard
		return fmt.Errorf("free journal segment: %w", err)
	}
	h.allocated.Add(-h.length)
	return nil
}

// reusable returns a file that can become a segment, or "" if there is none.
func (h *home) reusable() string {
	if name := h.takeSpare(); name != "" {
		return name
	}
	return h.sacrifice()
}

// takeSpare removes and returns the name of a spare file, or "" if there is none.
func (h *home) takeSpare() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.free) == 0 {
		return ""
	}
	name := h.free[len(h.free)-1]
	h.free = h.free[:len(h.free)-1]
	return name
}

// spares returns the names of the spare files.
func (h *home) spares() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.free)
}

// isAllocated reports whether a file has the length of a segment, and no hole.
func (h *home) isAllocated(name string) (bool, error) {
	file, err := h.fs.Open(name)
	if err != nil {
		return false, err
	}
	size, err := file.Size()
	start, end, unknown := file.Data(0)
	whole := start == 0 && end == size
	return whole && size == h.length, errors.Join(err, unknown, file.Close())
}
