package btree

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// A model is a tree, and a map with the same entries.
type model struct {
	*Tree
	want map[string]string
}

func newModel() model { return model{New(), map[string]string{}} }

func (m model) fork() model { return model{m.Fork(), maps.Clone(m.want)} }

// rebuilt returns a model with the same entries, whose tree comes from a Builder.
func (m model) rebuilt() model {
	var b Builder
	for key, value := range m.want {
		b.Add([]byte(key), []byte(value))
	}
	tree, _ := b.Build()
	return model{tree, maps.Clone(m.want)}
}

func randomKey(r *rand.Rand, choices int) string {
	n := r.IntN(choices)
	return fmt.Sprintf("%c%d", "an\xff"[n%3], n)
}

// set stores a value, or deletes the key if value is nil.
func (m model) set(key string, value *string) error {
	old, existed := m.want[key]
	var got []byte
	if value == nil {
		got = m.Delete([]byte(key))
		delete(m.want, key)
	} else {
		got = m.Put([]byte(key), []byte(*value))
		m.want[key] = *value
	}

	if existed != (got != nil) || string(got) != old {
		return fmt.Errorf("the change of %q returns %q, want %q", key, got, old)
	}
	return nil
}

// compare asks for each step-th entry in each way.
func (m model) compare(step int) error {
	keys := slices.Sorted(maps.Keys(m.want))
	if m.Len() != len(keys) || m.KeyAt(len(keys)) != nil {
		return fmt.Errorf("the tree has %d entries, want %d", m.Len(), len(keys))
	}

	for i := 0; i < len(keys); i += step {
		key, after := []byte(keys[i]), []byte(keys[i]+"\x00")
		end := min(len(keys)-1, i+i%97*(i%5))
		var next []string
		for key := range m.From(after) {
			if next = append(next, string(key)); len(next) == 3 {
				break
			}
		}

		value := m.Get(key)
		switch {
		case value == nil || string(value) != m.want[keys[i]] || m.Get(after) != nil:
			return fmt.Errorf("%q has the value %q", key, value)
		case m.Rank(key) != i || m.Rank(after) != i+1 || !bytes.Equal(m.KeyAt(i), key):
			return fmt.Errorf("%q does not have the rank %d", key, i)
		case m.Count(key, []byte(keys[end])) != end-i || m.Count(key, after) != 1:
			return fmt.Errorf("the range from %q to %q does not have %d entries", key, keys[end], end-i)
		case !slices.Equal(next, keys[i+1:min(len(keys), i+4)]):
			return fmt.Errorf("%q follow %q", next, key)
		}
	}
	return nil
}

func (m model) compareWalk() error {
	got, size := map[string]string{}, 0
	m.Walk(func(key, value []byte) {
		got[string(key)] = string(value)
		size += slotLen + len(key) + len(value)
	})
	if !maps.Equal(got, m.want) || m.Size() != int64(size) {
		return fmt.Errorf("the walk finds %d entries of %d bytes, want %d of %d", len(got), size, len(m.want), m.Size())
	}
	return nil
}

// The tree grows to three levels and shrinks to nothing. Its ancestor is read during each round, and must not change.
func TestTreeEqualsMap(t *testing.T) {
	t.Parallel()
	r := testseed.Rand(t, 0)
	m := newModel()
	for round := range 40 {
		older := m
		var reader sync.WaitGroup
		reader.Go(func() {
			if err := errors.Join(older.compare(31), older.compareWalk()); err != nil {
				t.Errorf("round %d, the older tree: %v", round, err)
			}
		})

		m = older.fork()
		change(t, m, r, round)
		reader.Wait()
		if err := errors.Join(m.compare(7), m.compareWalk(), older.compareWalk()); err != nil {
			t.Fatalf("round %d: %v", round, err)
		}

		switch round % 10 {
		case 3: // the next fork overwrites the bytes that this one has appended
			m = older
		case 7:
			m = m.rebuilt()
		}
	}

	if m.Len() != 0 || m.root.isBranch() {
		t.Errorf("the emptied tree has %d entries, and %d children", m.Len(), len(m.root.children))
	}
}

// change mostly adds entries in the first 20 rounds, and then deletes a growing share of them.
func change(t *testing.T, m model, r *rand.Rand, round int) {
	var failures []error
	for i := range 600 {
		key, value := randomKey(r, 20_000), new(strings.Repeat("v", r.IntN(20)))
		switch i % 6 {
		case 0:
			value = nil
		case 1:
			key = fmt.Sprintf("s%03d%03d", round, i)
		}
		failures = append(failures, m.set(key, value))
	}

	for _, key := range slices.Sorted(maps.Keys(m.want)) {
		if r.IntN(20) < round-19 {
			failures = append(failures, m.set(key, nil))
		}
	}
	if err := errors.Join(failures...); err != nil {
		t.Fatal(err)
	}
}

func (n *node) all() (nodes []*node) {
	for _, c := range n.children {
		nodes = append(nodes, c.node.all()...)
	}
	return append(nodes, n)
}

func TestSparseNodesMerge(t *testing.T) {
	t.Parallel()
	tree := New()
	const entries, kept = 50_000, 500
	key := func(i int) []byte { return fmt.Appendf(nil, "%08d", i) }
	for i := range entries {
		tree.Put(key(i), nil)
	}
	for i := range entries {
		if i%(entries/kept) != 0 {
			tree.Delete(key(i))
		}
	}

	nodes, held := tree.root.all(), 0
	for _, n := range nodes {
		held += cap(n.data) + cap(n.slots)*slotLen
	}
	if len(nodes) > kept/minSlots+3 || int64(held) > 4*tree.Size() {
		t.Errorf("%d entries of %d bytes hold %d nodes and %d bytes", kept, tree.Size(), len(nodes), held)
	}
}

func TestBuilderReportsDuplicates(t *testing.T) {
	t.Parallel()
	for _, values := range [][]string{{"1", "2"}, {"2", "1"}} {
		var b Builder
		b.Add([]byte("single"), make([]byte, MaxLen))
		for _, value := range values {
			b.Add([]byte("twice"), []byte(value))
		}

		tree, duplicates := b.Build()
		if got := fmt.Sprintf("%d %s %s", tree.Len(), tree.Get([]byte("twice")), duplicates); got != "2 1 [twice]" {
			t.Errorf("the values %s give %s", values, got)
		}
	}
}

// The keys share long prefixes, end within words, and differ only by zeros at their ends.
func TestBuilderSortsSimilarKeys(t *testing.T) {
	t.Parallel()
	r := testseed.Rand(t, 0)
	m := newModel()
	for range 5000 {
		key := []string{"a", "a prefix of 3 words, all"}[r.IntN(2)]
		for range r.IntN(20) {
			key += string(rune(r.IntN(5) / 4))
		}
		m.want[key] = ""
	}

	if err := m.rebuilt().compareWalk(); err != nil {
		t.Error(err)
	}
}

// damageIn calls fn, and returns its error, or the damage with which it panics.
func damageIn(fn func() error) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err, _ = cause.(error)
			if _, isBug := cause.(runtime.Error); isBug || err == nil {
				panic(cause)
			}
		}
	}()
	return fn()
}

// flipBit flips a bit of a key, a value, a slot or a count.
func flipBit(tree *Tree, r *rand.Rand) {
	nodes := tree.root.all()
	n := nodes[r.IntN(len(nodes))]
	if r.IntN(4) == 0 {
		n = tree.root
	}

	i := r.IntN(len(n.slots))
	s := &n.slots[i]
	switch part := r.IntN(7); {
	case part == 0:
		s.offset ^= 1 << r.IntN(12)
	case part == 1:
		s.keyLen ^= 1 << r.IntN(6)
	case part == 2:
		s.valueLen ^= 1 << r.IntN(6)
	case part == 3 && n.isBranch():
		n.children[i].entries ^= 1 << r.IntN(8)
	case part == 4 || s.len() == 0:
		s.sum ^= 1 << r.IntN(32)
	default:
		n.bytesOf(*s)[r.IntN(s.len())] ^= 1 << r.IntN(8)
	}
}

// Each read and each change gives the right result or reports damage, and a walk always reports it. All entries have
// 16 bytes, so a flipped offset often selects another entry.
func TestFlippedBits(t *testing.T) {
	t.Parallel()
	r := testseed.Rand(t, 0)
	sound := newModel()
	for i := range 300 {
		sound.want[fmt.Sprintf("key-%04d", 2*i)] = "a value."
	}

	for round := range 100 {
		m := sound.rebuilt()
		flipBit(m.Tree, r)
		if err := damageIn(m.compareWalk); !errors.Is(err, chunk.ErrDamaged) {
			t.Fatalf("round %d: the walk gives %v", round, err)
		}

		for i := range 600 {
			key := fmt.Sprintf("key-%04d", i)
			for name, use := range usesOf(m, key, (i+1)/2) {
				if err := damageIn(use); err != nil && !errors.Is(err, chunk.ErrDamaged) {
					t.Fatalf("round %d: %s of %s: %v", round, name, key, err)
				}
			}
		}
	}
}

// usesOf returns each use of a key that has a rank. A use fails if its result is wrong.
func usesOf(m model, key string, rank int) map[string]func() error {
	want, exists := m.want[key]
	expect := func(right bool) error {
		if !right {
			return errors.New("the result is wrong")
		}
		return nil
	}
	isRight := func(value []byte) bool { return exists == (value != nil) && string(value) == want }

	return map[string]func() error{
		"Get":    func() error { return expect(isRight(m.Get([]byte(key)))) },
		"Delete": func() error { return expect(isRight(m.Fork().Delete([]byte(key)))) },
		"Rank":   func() error { return expect(m.Rank([]byte(key)) == rank) },
		"Count":  func() error { return expect(m.Count([]byte(key), []byte("z")) == len(m.want)-rank) },
		"KeyAt":  func() error { return expect(!exists || string(m.KeyAt(rank)) == key) },
	}
}

// A change that copies a damaged entry must not give it a valid checksum.
func TestChangesKeepDamageDetectable(t *testing.T) {
	t.Parallel()
	r := testseed.Rand(t, 0)
	for round := range 200 {
		tree := New()
		for i := range 200 {
			tree.Put(fmt.Appendf(nil, "key-%04d", 4*i), nil)
		}
		leaf := tree.root.children[1].node
		leaf.key(r.IntN(len(leaf.slots)))[r.IntN(8)] ^= 1 << r.IntN(8)

		err := damageIn(func() error {
			for range 100 {
				tree.Put(fmt.Appendf(nil, "key-%04d", 1+2*r.IntN(400)), nil)
			}
			tree.Walk(func(_, _ []byte) {})
			return nil
		})
		if !errors.Is(err, chunk.ErrDamaged) {
			t.Fatalf("round %d: got %v, want damage", round, err)
		}
	}
}

func TestWalkFindsLostAndMisplacedEntries(t *testing.T) {
	t.Parallel()
	for name, harm := range map[string]func(root *node){
		"lost entry": func(root *node) { leaf := root.children[0].node; leaf.slots = leaf.slots[1:] },
		"lost leaf":  func(root *node) { root.slots, root.children = root.slots[:1], root.children[:1] },
		"lost key":   func(root *node) { root.slots = root.slots[:1] },
		"swapped":    func(root *node) { slices.Reverse(root.children[0].node.slots) },
		"recounted":  func(root *node) { root.children[0] = newChild(root.children[0].node, 1) },
	} {
		m := newModel()
		for i := range 200 {
			m.want[fmt.Sprint(1000+i)] = ""
		}
		m = m.rebuilt()

		harm(m.root)
		if err := damageIn(m.compareWalk); !errors.Is(err, chunk.ErrDamaged) {
			t.Errorf("%s: got %v, want damage", name, err)
		}
	}
}
