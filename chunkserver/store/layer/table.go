package layer

import (
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A Table knows what the layers of a store have. Columns are loaded from the
// database on demand, and the resolutions of views built from them. All that a
// view of a chunk reaches through has the same chunk index, so the table is cut
// into shards by index, and nothing ever needs two of them.
//
// All methods may be called concurrently, but for those that change layers and
// [Table.Unsaved]: of them one at a time.
type Table struct {
	db     *bolt.DB
	limits Limits
	bytes  atomic.Int64 // Invariant: sum of those of the shards
	shards [shards]shard

	used     atomic.Int64 // blocks with data
	freeing  sync.Mutex   // guards needless; after the mu of a shard
	needless map[chunk.LayerID]*Set
	named    named

	scattering sync.Mutex // guards what follows; after the mu of a shard
	scattered  map[chunk.VolumeID]*scattered
	scatters   int // chunks in scattered

	counting sync.Mutex // held while the lives of blocks are worked out; before the mu of a shard

	altering    sync.Mutex // guards what follows; after the mu of a shard
	altered     map[chunk.VolumeID]uint64
	alterations uint64 // Invariant: the largest number in altered, or larger
}

const shards = 64

type shard struct {
	table *Table

	mu          sync.RWMutex
	columns     columns
	resolutions map[resolutionKey]*resolution
	dirty       map[*column]struct{} // Invariant: columns with layers that are dirty
	saving      map[*column]struct{} // Invariant: columns that an Unsaved has, and the database does not yet
	bytes       int64                // Invariant: sum of the sizes of columns and resolutions
	lives       map[chunk.Ref]lives  // Invariant: as the blocks are; none of a column that is altered
}

// columns are those in memory, by volume, so that one volume is looked at without the others.
type columns map[chunk.VolumeID]map[uint32]*column

func (cs columns) put(c *column) {
	of := cs[c.ref.Volume]
	if of == nil {
		of = make(map[uint32]*column, 1)
		cs[c.ref.Volume] = of
	}
	of[c.ref.Index] = c
}

func (cs columns) get(ref chunk.Ref) *column { return cs[ref.Volume][ref.Index] }

// all is an iterator over the columns, each of which may be removed then.
func (cs columns) all(yield func(*column) bool) {
	for _, of := range cs {
		for _, c := range of {
			if !yield(c) {
				return
			}
		}
	}
}

func (cs columns) remove(ref chunk.Ref) {
	of := cs[ref.Volume]
	delete(of, ref.Index)
	if len(of) == 0 {
		delete(cs, ref.Volume)
	}
}

// A column is all layers of one chunk of a volume.
type column struct {
	ref    chunk.Ref
	layers []*layer // ascending by seq; some may be empty until the next checkpoint
	// Invariant: all resolutions that depend on this column, so that a change can update them.
	dependents map[*resolution]struct{}
	used       atomic.Bool // since it was last considered for dropping
	size       int64       // as counted in shard.bytes
	altered    bool        // since its lives were asked for, as its volume's entry in altered tells
}

// Estimates of what things take in memory, in bytes.
const (
	columnSize = 256
	layerSize  = 640
	partSize   = 320
)

// Limits bound a Table.
type Limits struct {
	Bytes int64 // about so much memory is taken, besides for what has been changed and not been saved
	Apart int   // layers of a chunk besides those that its views tell apart (merge.go)
}

// NewTable returns the table of what db has.
func NewTable(db *bolt.DB, limits Limits) *Table {
	t := &Table{db: db, limits: limits, needless: make(map[chunk.LayerID]*Set), named: newNamed(), scattered: make(map[chunk.VolumeID]*scattered), altered: make(map[chunk.VolumeID]uint64)}
	for i := range t.shards {
		s := &t.shards[i]
		s.table = t
		s.columns = make(columns)
		s.resolutions = make(map[resolutionKey]*resolution)
		s.lives = make(map[chunk.Ref]lives)
		s.dirty, s.saving = make(map[*column]struct{}), make(map[*column]struct{})
	}
	return t
}

func (t *Table) shard(index uint32) *shard { return &t.shards[index%shards] }

// Bytes is what is in memory of the metadata, nearly.
func (t *Table) Bytes() int64 { return t.bytes.Load() }

// Used returns the number of blocks with data, each counted in every layer.
func (t *Table) Used() int64 { return t.used.Load() }

// look calls fn with the column of a chunk.
func (t *Table) look(ref chunk.Ref, fn func(*column)) error {
	s := t.shard(ref.Index)
	s.mu.Lock()
	defer s.mu.Unlock()
	c, err := s.column(ref)
	if err != nil {
		return err
	}
	fn(c)
	s.trim()
	return nil
}

// column returns the column of ref, loaded if need be. mu must be held for
// writing.
func (s *shard) column(ref chunk.Ref) (*column, error) {
	if c := s.columns.get(ref); c != nil {
		c.used.Store(true)
		return c, nil
	}
	layers, err := s.table.load(ref)
	if err != nil {
		return nil, err
	}
	c := &column{ref: ref, layers: layers, dependents: make(map[*resolution]struct{})}
	c.used.Store(true)
	s.columns.put(c)
	s.count(c, columnSize)
	for _, l := range layers {
		s.measure(c, l)
	}
	return c, nil
}

// layer returns the layer of seq, or nil.
func (c *column) layer(seq chunk.Seq) *layer {
	if i, ok := c.find(seq); ok {
		return c.layers[i]
	}
	return nil
}

// makeLayer returns the layer of seq, which is added if there is none.
func (c *column) makeLayer(seq chunk.Seq) *layer {
	i, ok := c.find(seq)
	if !ok {
		c.layers = slices.Insert(c.layers, i, &layer{id: chunk.LayerID{Ref: c.ref, Seq: seq}})
	}
	return c.layers[i]
}

func (c *column) find(seq chunk.Seq) (int, bool) {
	if n := len(c.layers); n > 0 && c.layers[n-1].id.Seq == seq {
		return n - 1, true // as nearly always
	}
	return slices.BinarySearchFunc(c.layers, seq, func(l *layer, seq chunk.Seq) int {
		switch {
		case l.id.Seq < seq:
			return -1
		case l.id.Seq > seq:
			return 1
		}
		return 0
	})
}

// touched keeps the resolutions right after n blocks of layer l have changed.
// mu must be held for writing.
func (s *shard) touched(c *column, l *layer, first, n int) {
	for r := range c.dependents {
		before := r.size()
		ok := r.update(c, l, first, n)
		s.grow(r.size() - before)
		if !ok {
			s.drop(r)
		}
	}
	s.changed(c, l)
}

// changed notes that layer l of c is to be saved. mu must be held for writing.
func (s *shard) changed(c *column, l *layer) {
	s.alter(c)
	if len(l.left) > 0 {
		s.table.named.remove(l.left)
		l.left = nil
	}
	if l.dirty != 0 {
		s.dirty[c] = struct{}{}
	}
	s.measure(c, l)
}

// measure updates the memory accounting of layer l of c. mu must be held for writing.
func (s *shard) measure(c *column, l *layer) {
	size := int64(layerSize + bits.OnesCount64(l.kept)*partSize)
	s.count(c, size-l.size)
	l.size = size
}

// count notes that c has grown by n bytes. mu must be held for writing.
func (s *shard) count(c *column, n int64) {
	c.size += n
	s.grow(n)
}

func (s *shard) grow(n int64) {
	s.bytes += n
	s.table.bytes.Add(n)
}

// forgetEmpty takes the layers without blocks out of c. mu must be held for
// writing.
func (s *shard) forgetEmpty(c *column) {
	c.layers = slices.DeleteFunc(c.layers, func(l *layer) bool {
		if !l.empty() {
			return false
		}
		s.count(c, -l.size)
		return true
	})
}

// saved reports whether the database has c as it is. mu must be held.
func (s *shard) saved(c *column) bool {
	_, dirty := s.dirty[c]
	_, saving := s.saving[c]
	return !dirty && !saving
}

// scarceBytes replaces Limits.Bytes while the machine is short of memory.
const scarceBytes = 4 << 20

// trim drops what was not used lately while the table is over its limit, and
// this shard has more than its share. mu must be held for writing. What the
// database lacks stays.
func (s *shard) trim() {
	t := s.table
	limit := t.limits.Bytes
	if t.bytes.Load() > scarceBytes && buffer.Scarce() {
		limit = min(limit, scarceBytes)
	}
	if t.bytes.Load() <= limit {
		return
	}
	over := func() bool {
		// Leave some room, so that this is not done for each new column.
		return t.bytes.Load() > limit-limit/8 && s.bytes > limit/shards
	}
	for range 2 {
		for _, r := range s.resolutions {
			if !over() {
				return
			}
			if !r.used.Swap(false) {
				s.drop(r)
			}
		}
		for c := range s.columns.all {
			if !over() {
				return
			}
			if len(c.dependents) == 0 && s.saved(c) && !c.used.Swap(false) {
				s.columns.remove(c.ref)
				s.grow(-c.size)
			}
		}
	}
}

// drop forgets a resolution. mu must be held for writing.
func (s *shard) drop(r *resolution) {
	if s.resolutions[r.key] != r {
		return
	}
	delete(s.resolutions, r.key)
	s.grow(-r.size())
	for _, c := range r.columns {
		delete(c.dependents, r)
	}
}

// dropDependents forgets all resolutions that depend on c. mu must be held
// for writing.
func (s *shard) dropDependents(c *column) {
	for r := range c.dependents {
		s.drop(r)
	}
}
