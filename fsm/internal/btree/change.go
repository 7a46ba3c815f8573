package btree

import "slices"

// Put adds or replaces an entry, and returns the replaced value or nil. It copies its arguments. It panics if the key is
// empty, or if the key or the value is longer than [MaxLen].
func (t *Tree) Put(key, value []byte) (replaced []byte) {
	checkLengths(key, value)
	replaced = t.put(t.own(&t.root), key, value)

	if len(t.root.slots) > maxSlots {
		root := &node{generation: t.generation, children: []child{childOf(t.root)}}
		root.insert(0, nil, nil)
		root.split(0)
		t.root = root
	}
	return replaced
}

func checkLengths(key, value []byte) {
	if len(key) == 0 || max(len(key), len(value)) > MaxLen {
		panic("btree: a key is empty, or a key or a value is too long")
	}
}

// put implements Put below n, which t must own. n may have a slot too many afterward.
func (t *Tree) put(n *node, key, value []byte) (replaced []byte) {
	if !n.isBranch() {
		i, found := n.search(0, key)
		if found {
			replaced = t.removeEntry(n, i)
		}
		n.insert(i, key, value)
		t.add(n.slots[i])
		return replaced
	}

	i := n.route(key)
	c := &n.children[i]
	if replaced = t.put(t.own(&c.node), key, value); replaced == nil {
		*c = newChild(c.node, c.count()+1)
	}
	if len(c.node.slots) > maxSlots {
		n.split(i)
	}
	return replaced
}

// Delete removes an entry, and returns its value, or nil if there was none.
func (t *Tree) Delete(key []byte) (deleted []byte) {
	deleted = t.delete(t.own(&t.root), key)
	if len(t.root.children) == 1 {
		t.root = t.root.children[0].node
	}
	return deleted
}

// delete implements Delete below n, which t must own.
func (t *Tree) delete(n *node, key []byte) (deleted []byte) {
	if !n.isBranch() {
		if i, found := n.search(0, key); found {
			return t.removeEntry(n, i)
		}
		return nil
	}

	i := n.route(key)
	c := &n.children[i]
	if deleted = t.delete(t.own(&c.node), key); deleted != nil {
		*c = newChild(c.node, c.count()-1)
	}
	if len(c.node.slots) < minSlots && len(n.children) > 1 {
		n.merge(max(0, i-1))
	}
	return deleted
}

// removeEntry removes entry i of a leaf, and returns its value.
func (t *Tree) removeEntry(n *node, i int) (value []byte) {
	_, value = n.entry(i)
	t.subtract(n.slots[i])
	n.slots = slices.Delete(n.slots, i, i+1)
	return value
}

// own returns the node at a pointer. It first replaces that node with a copy if another tree may share it.
func (t *Tree) own(at **node) *node {
	if n := *at; n.generation != t.generation {
		*at = &node{generation: t.generation, data: n.data, slots: withRoom(n.slots), children: withRoom(n.children)}
	}
	return *at
}

// withRoom copies a slice, and leaves room for a few more elements. It keeps nil.
func withRoom[T slot | child](s []T) []T {
	const room = 2
	if s == nil {
		return nil
	}
	return append(make([]T, 0, len(s)+room), s...)
}

// split replaces child i with its two halves. The tree must own n and that child.
func (n *node) split(i int) {
	whole := n.children[i].node
	half := len(whole.slots) / 2
	left, right := whole.part(0, half), whole.part(half, len(whole.slots))

	bound, _ := right.entry(0)
	n.insert(i+1, bound, nil)
	n.children = slices.Replace(n.children, i, i+1, childOf(left), childOf(right))
}

// merge joins the children i and i+1, and splits the result again if it is too large. The tree must own n.
func (n *node) merge(i int) {
	left, right := n.children[i].node, n.children[i+1].node
	merged := &node{
		generation: n.generation,
		data:       make([]byte, 0, left.usedBytes()+right.usedBytes()),
		slots:      make([]slot, 0, len(left.slots)+len(right.slots)),
	}
	merged.appendEntries(left, 0, len(left.slots))
	merged.appendEntries(right, 0, len(right.slots))
	if left.isBranch() {
		merged.children = slices.Concat(left.children, right.children)
	}

	n.slots = slices.Delete(n.slots, i+1, i+2)
	n.children = slices.Replace(n.children, i, i+2, childOf(merged))
	if len(merged.slots) > maxSlots {
		n.split(i)
	}
}
