package nemesis

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
)

const (
	// soakSectors is the part of each volume that the soak test uses: 64 MiB, or four chunks.
	soakSectors = 16 << 10
	// maxExtent is the longest request, in sectors. At 1 MiB it covers whole slots.
	maxExtent = 256
)

// batches numbers the write batches of all volumes, so that data from the wrong volume never matches.
var batches atomic.Uint32

// An image holds, for each sector, the batch that wrote it, or 0 if it reads as zeros.
type image []uint32

// readImage reads sectors and decodes their stamps.
func readImage(d *disk, first, count int) (image, error) {
	img := make(image, 0, count)
	buf := make([]byte, maxExtent*sectorSize)
	for len(img) < count {
		p := buf[:min(maxExtent, count-len(img))*sectorSize]
		if err := d.readAt(p, uint64(first+len(img))*sectorSize); err != nil {
			return nil, err
		}
		for sector := range slices.Chunk(p, sectorSize) {
			batch, err := readStamp(sector, 0, uint64(first+len(img)))
			if err != nil {
				return nil, err
			}
			img = append(img, uint32(batch))
		}
	}
	return img, nil
}

// match compares img with want, which starts at sector first.
func (img image) match(want image, first int) error {
	for i := range want {
		if img[i] != want[i] {
			return fmt.Errorf("sector %d holds batch %d, want %d", first+i, img[i], want[i])
		}
	}
	return nil
}

// A history records every value that each sector of a volume has had.
//
// One goroutine writes the volume in batches of concurrent, disjoint requests. When a batch is
// acknowledged, the goroutine writes its number to sector 0 and only then starts the next. So
// sector 0 dates any snapshot or backup: the image must hold that batch and all
// earlier ones, any subset of the next, and nothing later.
type history struct {
	mu      sync.Mutex
	sectors [soakSectors][]version // each in batch order
	marked  uint32                 // the latest batch acknowledged in sector 0
}

// A version is the value that a batch gave to a sector.
type version struct{ batch, value uint32 }

// newHistory starts the history of a volume that holds base.
func newHistory(base image) *history {
	h := new(history)
	for i, value := range base {
		h.sectors[i], h.marked = []version{{0, value}}, base[0]
	}
	return h
}

// at returns a sector's value after a batch. h.mu must be held.
func (h *history) at(sector int, batch uint32) uint32 {
	if i := h.after(sector, batch); i > 0 {
		return h.sectors[sector][i-1].value
	}
	return 0
}

// after returns the index of a sector's first version later than batch. h.mu must be held.
func (h *history) after(sector int, batch uint32) int {
	i, _ := slices.BinarySearchFunc(h.sectors[sector], batch+1, func(v version, b uint32) int { return cmp.Compare(v.batch, b) })
	return i
}

// acknowledged returns the oldest batch that a snapshot taken from now on may show.
func (h *history) acknowledged() uint32 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.marked
}

// current returns the content of a range. No batch may be in flight.
func (h *history) current(first, count int) image {
	h.mu.Lock()
	defer h.mu.Unlock()
	img := make(image, count)
	for i := range img {
		img[i] = h.at(first+i, h.marked)
	}
	return img
}

// check returns an error unless img is the volume at one point in time, no older than batch oldest.
func (h *history) check(img image, oldest uint32) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	last := img[0]
	if last < oldest || h.at(0, last) != last {
		return fmt.Errorf("the image ends with batch %d, want one of this volume from %d on", last, oldest)
	}
	next := last
	if i := h.after(0, last); i < len(h.sectors[0]) {
		next = h.sectors[0][i].batch
	}
	for sector, got := range img {
		if before, after := h.at(sector, last), h.at(sector, next); got != before && got != after {
			return fmt.Errorf("sector %d holds batch %d in an image of batch %d, want %d or %d", sector, got, last, before, after)
		}
	}
	return nil
}

// An extent is one request of a batch.
type extent struct {
	command      uint16
	first, count int
}

// record adds a batch before it is sent, and returns its number.
func (h *history) record(extents []extent) uint32 {
	h.mu.Lock()
	defer h.mu.Unlock()
	batch := batches.Add(1)
	h.sectors[0] = append(h.sectors[0], version{batch, batch})
	for _, e := range extents {
		v := version{batch: batch}
		if e.command == nbdWrite {
			v.value = batch
		}
		for i := e.first; i < e.first+e.count; i++ {
			h.sectors[i] = append(h.sectors[i], v)
		}
	}
	return batch
}

// A workload describes the requests to a volume.
type workload struct {
	large    float64 // share of large requests
	clearing float64 // share of trims and zero writes
	stride   int     // requests start at multiples of this many sectors
}

// extents returns the disjoint requests of one batch. None includes sector 0.
func (w workload) extents(rng *rand.Rand) (all []extent) {
	for range 16 {
		e := extent{nbdWrite, rng.IntN(soakSectors/w.stride) * w.stride, 1}
		if rng.Float64() < w.large {
			e.count = 1 + rng.IntN(maxExtent)
			if rng.IntN(2) == 0 {
				e.first, e.count = e.first/maxExtent*maxExtent, maxExtent
			}
		}
		if rng.Float64() < w.clearing {
			e.command = []uint16{nbdTrim, nbdZero}[rng.IntN(2)]
		}
		overlaps := func(o extent) bool { return o.first < e.first+e.count && e.first < o.first+o.count }
		if e.first > 0 && e.first+e.count <= soakSectors && !slices.ContainsFunc(all, overlaps) {
			all = append(all, e)
		}
	}
	return all
}

// send executes the request on d.
func (e extent) send(d *disk, batch uint32) error {
	if e.command != nbdWrite {
		return d.clear(e.command, uint64(e.first)*sectorSize, e.count*sectorSize)
	}
	p := make([]byte, e.count*sectorSize)
	for i := range e.count {
		stamp{sector: uint64(e.first + i), op: uint64(batch)}.fill(p[i*sectorSize:][:sectorSize])
	}
	return d.writeAt(p, uint64(e.first)*sectorSize)
}

// writeBatch sends one random batch to d, and then reads a random range back.
func (h *history) writeBatch(d *disk, w workload, rng *rand.Rand) error {
	extents := w.extents(rng)
	batch := h.record(extents)
	errs := make([]error, len(extents))
	var requests sync.WaitGroup
	for i, e := range extents {
		requests.Go(func() { errs[i] = e.send(d, batch) })
	}
	requests.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	if err := (extent{nbdWrite, 0, 1}).send(d, batch); err != nil {
		return err
	}
	h.mu.Lock()
	h.marked = batch
	h.mu.Unlock()

	const count = 16
	first := rng.IntN(soakSectors - count)
	got, err := readImage(d, first, count)
	if err != nil {
		return err
	}
	return got.match(h.current(first, count), first)
}

// The history accepts only images of one point in time.
func TestHistory(t *testing.T) {
	h := newHistory(nil)
	a := h.record([]extent{{nbdWrite, 1, 2}})
	b := h.record([]extent{{nbdTrim, 1, 1}, {nbdWrite, 3, 1}})
	c := h.record([]extent{{nbdWrite, 2, 1}})
	for _, test := range []struct {
		name   string
		img    image
		oldest uint32
		valid  bool
	}{
		{"empty", image{0, 0, 0, 0}, 0, true},
		{"one batch", image{a, a, a, 0}, a, true},
		{"part of the next batch", image{a, 0, a, 0}, a, true},
		{"all of the next batch", image{a, 0, a, b}, a, true},
		{"too old", image{a, a, a, 0}, b, false},
		{"lost write", image{a, a, 0, 0}, a, false},
		{"lost trim", image{b, a, a, b}, a, false},
		{"later write", image{a, a, c, 0}, a, false},
		{"unknown batch", image{c + 1, 0, c, b}, a, false},
	} {
		if err := h.check(test.img, test.oldest); (err == nil) != test.valid {
			t.Errorf("%s: check returned %v, want valid = %t", test.name, err, test.valid)
		}
	}
}
