package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var flipCount = flag.Int("flips", 42, "number of bits that TestFlippedBit flips; at most 7 with -short")

const (
	specimenChunks   = 60 // so many that the large buckets of index.db have branch pages
	specimenCopysets = 24
)

var (
	specimenSnapshot = frozen(1, 1, nil)
	specimenViews    = []*chunk.View{head(1), specimenSnapshot, chunk.NewView(2, chunk.NewLineage(), specimenSnapshot)}
)

// A specimen is the directory of a killed store. It has a volume with a snapshot, and a clone that is
// flattened in part.
type specimen struct {
	files         map[string][]byte
	before, after *intactReplica // relative to specimenChanges
}

// An intactReplica is an undamaged copy of a specimen, with its replies to all queries.
type intactReplica struct {
	*Store
	states  []chunk.CopysetState
	replies map[string]any
}

func specimenOptions() Options {
	o := small
	o.SegmentBytes = 64 << 10
	return o
}

func flattenOp(i uint32) chunk.Op {
	return chunk.Op{Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: 2, Index: i}, Len: chunk.MaxOp, Views: specimenViews[2:]}
}

// specimenChanges returns the operations that follow the corruption.
func specimenChanges() (ops []chunk.Op) {
	for i := uint32(1); i < specimenChunks; i += 4 {
		ref := chunk.Ref{Volume: 1, Index: i}
		ops = append(ops, writeOp(ref, 3, 1, stamped(uint64(i), 1)), flattenOp(i),
			chunk.Op{Kind: chunk.OpPurge, Ref: ref, UpTo: 3, Views: specimenViews[:2]}, deletion(chunk.Ref{Volume: 2, Index: i + 1}))
	}
	return ops
}

func newSpecimen(t *testing.T) *specimen {
	dir := quickDir(t)
	c := &client{Store: mustOpen(t, dir, specimenOptions())}
	for id := range chunk.CopysetID(specimenCopysets) {
		must(t, await(func(done func(error)) error { return c.Promise(t.Context(), id, 1, done) }))
	}
	for seq := chunk.Seq(1); seq <= 2; seq++ { // free pages keep older versions of the records
		for i := range uint32(2 * specimenChunks) {
			ref := chunk.Ref{Volume: chunk.VolumeID(1 + i%2), Index: i / 2}
			c.must(t, writeOp(ref, seq, int(ref.Volume), stamped(1000*uint64(seq)+uint64(i), 1)))
			if seq == 2 && i%6 == 1 {
				c.must(t, flattenOp(i/2))
			}
		}
		c.Committed(0, c.lsn)
		must(t, c.Checkpoint(t.Context()))
	}
	must(t, c.Close())
	c.Store = mustOpen(t, dir, specimenOptions())
	c.must(t, writeOp(ref10, 2, 5, stamped(1, 1))) // only the journal has it
	p := &specimen{files: make(map[string][]byte)}
	p.load(t, dir)
	p.before, p.after = p.intactReplica(t, nil), p.intactReplica(t, specimenChanges())
	return p
}

// load reads the specimen's files from dir.
func (p *specimen) load(t *testing.T, dir string) {
	must(t, filepath.WalkDir(dir, func(path string, entry os.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			p.files[path[len(dir)+1:]], err = os.ReadFile(path)
		}
		return err
	}))
	db := p.files[layout.IndexDBFile]
	pages := max(binary.LittleEndian.Uint64(db[56:]), binary.LittleEndian.Uint64(db[os.Getpagesize()+56:]))
	p.files[layout.IndexDBFile] = db[:int(pages)*os.Getpagesize()]
}

func (p *specimen) intactReplica(t *testing.T, changes []chunk.Op) *intactReplica {
	r := &intactReplica{Store: mustOpen(t, p.copy(t, quickDir(t)), specimenOptions()), replies: make(map[string]any)}
	r.states = r.Copysets()
	c := &client{Store: r.Store, lsn: r.states[0].Last}
	for _, op := range changes {
		c.must(t, op)
	}
	must(t, r.Checkpoint(t.Context()))
	for _, queries := range []map[string]query{exactQueries, spaceQueries} {
		for name, q := range queries {
			reply, err := q(r.Store)
			must(t, err)
			r.replies[name] = reply
		}
	}
	return r
}

// copy writes the specimen's files to dir, and returns dir.
func (p *specimen) copy(t *testing.T, dir string) string {
	must(t, os.RemoveAll(dir))
	must(t, os.MkdirAll(filepath.Join(dir, journal.Dir), 0o700))
	for name, content := range p.files {
		must(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	return dir
}

// pageKinds lists the kinds of page in index.db, by the type in their header, and that of index.
var pageKinds = []string{"meta", "freelist", "root", "branch", "leaf", "leaf", "index"}

// someBit returns a bit in a page of the given kind: in its header, its elements, or its keys and values.
func (p *specimen) someBit(rng *rand.Rand, kind string) (file string, bit int) {
	le, size := binary.LittleEndian, os.Getpagesize()
	file = layout.IndexDBFile
	switch {
	case kind == "index":
		file, size = layout.IndexFile, chunk.BlockSize
	case kind == "branch" && size > chunk.BlockSize: // each of the specimen's buckets then fits in one page
		kind = "leaf"
	}
	content := p.files[file]
	newest := content
	if le.Uint64(content[size+64:]) > le.Uint64(content[64:]) {
		newest = content[size:]
	}
	for {
		id := rng.IntN(len(content) / size)
		page := content[id*size:][:size]
		used, flags := len(bytes.TrimRight(page, "\x00")), le.Uint16(page[8:])
		matches := map[string]bool{
			"meta": id < 2, "freelist": uint64(id) == le.Uint64(newest[48:]), "root": uint64(id) == le.Uint64(newest[32:]),
			"branch": flags == 1, "leaf": flags == 2, "index": used > 0,
		}
		if matches[kind] {
			elements := min(used, 16+16*int(le.Uint16(page[10:])))
			return file, 8*id*size + rng.IntN(8*[]int{16, elements, used, used}[rng.IntN(4)])
		}
	}
}

type query func(*Store) (any, error)

// perChunk returns a query that collects the replies for all chunks of all views.
func perChunk[T any](ask func(s *Store, view *chunk.View, ref chunk.Ref) (T, error)) query {
	return func(s *Store) (any, error) {
		var replies []T
		for _, view := range specimenViews {
			for i := range uint32(specimenChunks + 1) {
				reply, err := ask(s, view, chunk.Ref{Volume: view.Volume(), Index: i})
				if err != nil {
					return nil, err
				}
				replies = append(replies, reply)
			}
		}
		return replies, nil
	}
}

// exactQueries must return the right reply or an error.
var exactQueries = map[string]query{
	"read": perChunk(func(s *Store, view *chunk.View, ref chunk.Ref) (stamps [6]uint64, err error) {
		p := make([]byte, len(stamps)*chunk.BlockSize)
		err = s.ReadAt(view, ref, p, 0)
		for i := range stamps {
			stamps[i] = stampOf(blockOf(p, i))
		}
		return stamps, err
	}),
	"block status": perChunk(func(s *Store, view *chunk.View, ref chunk.Ref) ([]Extent, error) {
		return s.Extents(view, ref, 0, chunk.MaxOp)
	}),
	"flatten": perChunk(func(s *Store, view *chunk.View, ref chunk.Ref) ([]chunk.Op, error) {
		return s.Lacking(ref, []*chunk.View{view})
	}),
	"digest":           perChunk(func(s *Store, _ *chunk.View, ref chunk.Ref) (any, error) { return s.Digest(ref) }),
	"full backup":      func(s *Store) (any, error) { return s.Diff(specimenViews[2], nil, 0, 100, everyChunk, 1<<20) },
	"diff":             func(s *Store) (any, error) { return s.Diff(head(1), specimenSnapshot, 0, 100, everyChunk, 1<<20) },
	"list of volumes":  func(s *Store) (any, error) { return s.Volumes() },
	"list of chunks 1": func(s *Store) (any, error) { return s.Chunks([]chunk.VolumeID{1}) },
	"list of chunks 2": func(s *Store) (any, error) { return s.Chunks([]chunk.VolumeID{2}) },
	"purge": func(s *Store) (any, error) {
		indices, err := purgeCandidates(s)
		return slices.DeleteFunc(indices, func(i uint32) bool { return i%4 == 1 }), err // their purge keeps what a lost record may show
	},
	"survey": func(s *Store) (any, error) {
		surveys, err := s.Survey(0, chunk.Ref{}, 1000, math.MaxUint64)
		var refs []chunk.Ref
		for _, survey := range surveys {
			refs = append(refs, survey.Ref)
		}
		return refs, err
	},
}

func purgeCandidates(s *Store) ([]uint32, error) {
	return s.Written(0, 1, []chunk.Range{{From: 2, To: 2}})
}

// spaceQueries must return the right reply once the records are restored and Reclaim has run.
var spaceQueries = map[string]query{
	"space of the volume": func(s *Store) (any, error) { return livesOf(s, Whole{ID: 1}, everyChunk) },
	"space of the clone":  func(s *Store) (any, error) { return livesOf(s, Whole{ID: 2}, everyChunk) },
	"garbage":             func(s *Store) (any, error) { return purgeCandidates(s) },
	"allocated blocks":    func(s *Store) (any, error) { return s.data.Usage().Used, s.Err() },
	"stored bytes":        func(s *Store) (any, error) { return s.storedBytes(), s.Err() },
}

// A patient is a damaged copy of a specimen. It recovers as a chunkserver does.
type patient struct {
	client
	t      *testing.T
	dir    string
	peer   *intactReplica
	counts counts
}

func (p *patient) open() []chunk.CopysetState {
	if p.Store != nil {
		must(p.t, p.Close())
	}
	p.Store = mustOpen(p.t, p.dir, specimenOptions())
	states := p.Copysets()
	p.lsn = states[0].Last
	return states
}

// do runs try until it succeeds, and treats the corruption that it reports.
func (p *patient) do(try func() error) {
	for range 4 * specimenChunks {
		err := try()
		lost, isLost := errors.AsType[*LostError](err)
		switch {
		case err == nil:
			return
		case errors.Is(err, ErrReopen) && errors.Is(err, ErrStopped) && !errors.Is(err, ErrDamaged):
			p.counts["stops for a rebuild"]++
			p.open()
		case isLost:
			p.do(func() error { return p.restore(lost.Ref) })
		default:
			p.t.Fatal(err)
		}
	}
	p.t.Fatal("the store does not recover")
}

// restore copies a chunk from the peer. It copies the volume's and the clone's together, so that they
// share the same blocks as there.
func (p *patient) restore(ref chunk.Ref) error {
	for volume := chunk.VolumeID(1); volume <= 2; volume++ {
		of := chunk.Ref{Volume: volume, Index: ref.Index}
		lost, err := p.Lost(of)
		if err != nil {
			return err
		}
		p.counts["chunks restored"] += min(1, len(lost.Parts))
		var copies []chunk.Copy
		for seq := range chunk.Seq(4) {
			for i := range index.Each(lost.Parts[seq] | 1) {
				c := p.peer.sharingCopy(p.t, chunk.Part{Ref: of, Seq: seq, Part: uint8(i)})
				copies = append(copies, c)
			}
		}
		if err := await(func(done func(error)) error { return p.Install(p.t.Context(), 0, copies, done) }); err != nil {
			return err
		}
	}
	return nil
}

// sharingCopy returns a complete copy of a part, with references in place of its shared blocks.
func (r *intactReplica) sharingCopy(t *testing.T, part chunk.Part) chunk.Copy {
	c, _, err := r.Differ(part, chunk.Outline{})
	must(t, err)
	c.Shared, err = r.Shared(part)
	must(t, err)
	return withoutShared(c)
}

// ask compares the replies to some queries, in random order, with those of the peer.
func (p *patient) ask(rng *rand.Rand, queries map[string]query, n int) {
	names := slices.Sorted(maps.Keys(queries))
	for _, i := range rng.Perm(len(names))[:n] {
		p.do(func() error {
			reply, err := queries[names[i]](p.Store)
			if want := p.peer.replies[names[i]]; err == nil && !reflect.DeepEqual(reply, want) {
				p.t.Errorf("%s: got %.300s, want %.300s", names[i], fmt.Sprint(reply), fmt.Sprint(want))
			}
			return err
		})
	}
}

// change applies the specimen's changes.
func (p *patient) change() {
	for _, op := range specimenChanges() {
		want := p.lsn + 1
		p.do(func() error {
			if p.lsn == want { // it was journaled before the store stopped
				return nil
			}
			return p.client.do(op)
		})
	}
}

// heal scrubs the store, restores all lost records, and frees their blocks.
func (p *patient) heal() {
	p.do(func() error {
		if err := p.Check(p.t.Context(), func(Finding) {}); err != nil {
			return err
		}
		refs, err := p.IncompleteChunks(0, chunk.Ref{}, 1000)
		for _, ref := range refs {
			err = errors.Join(err, p.restore(ref))
		}
		return errors.Join(err, p.Reclaim(p.t.Context()), p.Checkpoint(p.t.Context()))
	})
	must(p.t, p.Check(p.t.Context(), func(f Finding) { p.t.Error(f) }))
	must(p.t, miscounted(p.Store))
}

// After a flipped bit in any kind of page, the store opens with its state, and each query returns the
// right reply or names the chunk to restore. Afterward no space is lost.
func TestFlippedBit(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s, rng, counts, dir := newSpecimen(t), seeded(t), make(counts), quickDir(t)
	for n := range weight(*flipCount, min(*flipCount, len(pageKinds))) {
		kind := pageKinds[n%len(pageKinds)]
		file, bit := s.someBit(rng, kind)
		order := newRand(rng.Uint64())
		t.Run(fmt.Sprintf("%s page %d byte %d bit %d", kind, bit/8/os.Getpagesize(), bit/8%os.Getpagesize(), bit%8), func(t *testing.T) {
			s.files[file][bit/8] ^= 1 << (bit % 8)
			defer func() { s.files[file][bit/8] ^= 1 << (bit % 8) }()
			if i, err := Inspect(s.copy(t, dir)); err == nil { // it must not end the process
				_ = errors.Join(i.Verify(t.Context(), func(Finding) {}, func(uint64) {}), i.Close())
			}
			p := &patient{t: t, dir: s.copy(t, dir), peer: s.before, counts: counts} // bbolt may keep the other copy locked
			if states := p.open(); !reflect.DeepEqual(states, s.before.states) {
				t.Fatalf("states %+v, want %+v", states, s.before.states)
			}
			p.ask(order, exactQueries, order.IntN(3))
			p.change()
			p.peer = s.after
			p.ask(order, exactQueries, len(exactQueries))
			p.heal()
			p.ask(order, spaceQueries, len(spaceQueries))
		})
	}
	t.Log(counts)
}

// A rebuild accepts the loss of one page. No flipped bit in the root page, which holds the small
// buckets, may count as more.
func TestFlippedBitInRootIsOnePage(t *testing.T) {
	t.Parallel()
	content := slices.Clone(newSpecimen(t).files[layout.IndexDBFile])
	le, size := binary.LittleEndian, os.Getpagesize()
	newest := content
	if le.Uint64(content[size+64:]) > le.Uint64(content[64:]) {
		newest = content[size:]
	}
	root := content[int(le.Uint64(newest[32:]))*size:][:size]
	read := func(p []byte, off int64) error {
		copy(p, content[off:])
		return nil
	}
	buckets := []kv.Bucket{"chunks", "layers", "members", "copysets", "mirror", "tokens", "journal", "slots.counts"}
	used := len(bytes.TrimRight(root, "\x00"))
	for _, bit := range seeded(t).Perm(8 * used)[:min(8*used, *flipCount)] { // the correction of a bit tries thousands
		root[bit/8] ^= 1 << (bit % 8)
		left, err := kv.Salvage(read, buckets)
		must(t, err)
		if left.Damaged > 1 && !left.Complete("chunks") && !left.Complete("layers") {
			t.Errorf("byte %d, bit %d: %d pages count as corrupt", bit/8, bit%8, left.Damaged)
		}
		root[bit/8] ^= 1 << (bit % 8)
	}
}
