package history

import (
	"errors"
	"maps"
	"os"
	"slices"
	"sync"
	"time"
)

// A Store holds the frames of one server. Queries may run concurrently with all methods. Only one goroutine may
// call Add, Import, Flush and Close.
type Store struct {
	path string
	open func(path string) (writableFile, error)

	loaded sync.Once // held is filled on first use, so that reading the file does not delay the server's start

	mu      sync.Mutex
	held    [slots]interval   // the frame in each slot, whether it is pending or in the file
	pending map[int64]encoded // the frames that are not yet written, by slot
}

// NewStore returns the store in the file at path, which need not exist.
func NewStore(path string) *Store {
	return &Store{path: path, open: openForWriting, pending: make(map[int64]encoded)}
}

// lock locks mu, and fills held if this is the first use.
func (s *Store) lock() {
	s.loaded.Do(func() {
		file, err := os.Open(s.path)
		if err != nil { // Flush reports a lasting fault
			return
		}
		defer file.Close()
		for slot := range int64(slots) {
			if i, valid := readSlot(file, slot).interval(); valid && i.slot() == slot {
				s.held[slot] = i
			}
		}
	})
	s.mu.Lock()
}

// inventory returns the interval of the frame in each slot.
func (s *Store) inventory() [slots]interval {
	s.lock()
	defer s.mu.Unlock()
	return s.held
}

// Recorded returns the end of the newest sample that has begun by now, or the zero time if there is none.
func (s *Store) Recorded(now time.Time) (end time.Time) {
	held := s.inventory()
	for _, i := range held[:tiers[0].slots] {
		past := i != interval{} && i.start().Before(now)
		if past && i.end().After(end) {
			end = i.end()
		}
	}
	return end
}

// Add adds the sample of the Step that ends at about now.
func (s *Store) Add(now time.Time, sample *Frame) {
	i := intervalAt(0, now.Add(-Step/2))
	s.mergeBefore(i.start()) // before the sample takes the slot of an older one
	s.put(i, encode(i, sample))
}

// put stores a frame. It forgets the merged frames that contain the interval, so that they are merged again.
// Those exist if the clock was set back, or if the frame is copied late.
func (s *Store) put(i interval, e encoded) {
	s.lock()
	defer s.mu.Unlock()
	s.held[i.slot()], s.pending[i.slot()] = i, e
	for i.tier < lastTier {
		i = i.parent()
		s.forgetLocked(i)
	}
}

func (s *Store) forgetLocked(i interval) {
	if s.held[i.slot()] == i {
		s.held[i.slot()] = interval{}
		delete(s.pending, i.slot())
	}
}

// mergeBefore creates the missing frames of the intervals that have ended by now, from the frames of the previous tier.
func (s *Store) mergeBefore(now time.Time) {
	v := s.view()
	defer v.close()
	for _, tier := range tiers[:lastTier] {
		held := s.inventory()
		for _, child := range held[tier.first:][:tier.slots] {
			if child == (interval{}) {
				continue
			}
			i := child.parent()
			occupant := held[i.slot()]
			superseded := occupant.number > i.number && !i.current(now)
			if occupant == i || superseded || i.end().After(now) {
				continue
			}
			if merged := v.merge(i.children(), everything); merged != nil {
				s.put(i, encode(i, merged))
			}
			held[i.slot()] = i
		}
	}
}

// Flush writes the pending frames and syncs the file once. If that fails, the frames are lost.
func (s *Store) Flush() error { return s.write(writableFile.Sync) }

// Close writes the pending frames without a sync. They survive a restart of the process.
func (s *Store) Close() error { return s.write(func(writableFile) error { return nil }) }

// write writes the pending frames and calls finish. Queries read the frames from memory meanwhile.
func (s *Store) write(finish func(writableFile) error) error {
	s.mu.Lock()
	frames := maps.Clone(s.pending)
	s.mu.Unlock()
	if len(frames) == 0 {
		return nil
	}
	err := s.writeFrames(frames, finish)

	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.pending)
	if err != nil {
		for slot := range frames {
			s.held[slot] = interval{}
		}
	}
	return err
}

func (s *Store) writeFrames(frames map[int64]encoded, finish func(writableFile) error) error {
	file, err := s.open(s.path)
	if err != nil {
		return err
	}
	for _, slot := range slices.Sorted(maps.Keys(frames)) {
		if err := writeSlot(file, slot, frames[slot]); err != nil {
			return errors.Join(err, file.Close())
		}
	}
	err = finish(file)
	return errors.Join(err, file.Close())
}

// A view reads the frames of a store for one goroutine.
type view struct {
	store *Store
	file  *os.File // nil until a frame is read from it
}

func (s *Store) view() *view { return &view{store: s} }

func (v *view) close() {
	if v.file != nil {
		v.file.Close()
	}
}

// stored returns the frame of an interval, or nil if the store has none that is valid.
func (v *view) stored(i interval) encoded {
	s := v.store
	s.lock()
	held, e := s.held[i.slot()], s.pending[i.slot()]
	s.mu.Unlock()
	switch {
	case held != i || i == interval{}:
		return nil
	case e != nil:
		return e
	}
	if v.file == nil {
		file, err := os.Open(s.path)
		if err != nil && !errors.Is(err, os.ErrNotExist) { // the fault may pass
			return nil
		}
		v.file = file
	}
	e = readSlot(v.file, i.slot()) // reading a nil *os.File fails
	if found, valid := e.interval(); valid && found == i {
		return e
	}
	s.lock()
	defer s.mu.Unlock()
	if s.pending[i.slot()] == nil { // so that it is merged or copied again
		s.forgetLocked(i)
	}
	return nil
}

// merge returns the sum of the stored frames of some intervals, or nil if there are none.
func (v *view) merge(intervals []interval, wanted filter) *Frame {
	return sum(intervals, func(i interval) *Frame {
		if e := v.stored(i); e != nil {
			return e.decode(wanted)
		}
		return nil
	})
}

// frame returns the frame of an interval, or nil. If the interval is too recent to have been merged, frame adds up its
// children.
func (v *view) frame(i interval, now time.Time, wanted filter) *Frame {
	if e := v.stored(i); e != nil {
		return e.decode(wanted)
	}
	recent := i.start().Before(now) && now.Sub(i.end()) < day
	if i.tier == 0 || !recent {
		return nil
	}
	return sum(i.children(), func(child interval) *Frame { return v.frame(child, now, wanted) })
}

// sum returns the sum of the frames of some intervals, or nil if frameOf returns nil for all.
func sum(intervals []interval, frameOf func(interval) *Frame) *Frame {
	var m *merger
	for _, i := range intervals {
		f := frameOf(i)
		if f == nil {
			continue
		}
		if m == nil {
			m = newMerger()
		}
		m.add(f)
	}
	if m == nil {
		return nil
	}
	return m.finish()
}
