package index

import "sync/atomic"

// A flatten or a resync can link a chunk to the blocks of another. The reference counts of the data space include such
// a link only after the next checkpoint. Until then, a shared block can look as if it had one owner.

// links records which links the reference counts include. It identifies a link by the number of the first Capture after
// it. The first Capture has the number 1.
type links struct {
	captures uint64 // the number of Captures so far; only writers use it

	newest  atomic.Uint64 // the number of the newest link in the table
	counted atomic.Uint64 // the number of the last saved Capture; the reference counts include the links up to it
}

// add records a new link, and returns its number. It is a writer.
func (l *links) add() uint64 {
	link := l.captures + 1
	l.newest.Store(link)
	return link
}

// capture returns the number of a new Capture. It is a writer.
func (l *links) capture() uint64 {
	l.captures++
	return l.captures
}

// isCounted reports whether the reference counts include a link. 0 stands for no link.
func (l *links) isCounted(link uint64) bool { return link <= l.counted.Load() }

// allCounted reports whether the reference counts include every link.
func (l *links) allCounted() bool { return l.isCounted(l.newest.Load()) }
