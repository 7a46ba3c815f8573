package modeldrive

import (
	"slices"
	"sync"
	"unique"
)

const pageSize = 4096

// content is the data of a drive. Equal pages share their memory, so a pattern takes almost none.
type content struct {
	mu    sync.Mutex
	pages []unique.Handle[string]
	last  unique.Handle[string] // the page that was stored last; comparing is cheaper than hashing

	// See forget.go.
	recording bool
	recent    []pageWrite
	flushes   []pastFlush
	formatted []bool // by page
}

func newContent(size int64) *content {
	zeros := unique.Make(string(make([]byte, pageSize)))
	return &content{pages: slices.Repeat([]unique.Handle[string]{zeros}, int(size/pageSize)), last: zeros, formatted: make([]bool, size/pageSize)}
}

func (c *content) size() int64 { return int64(len(c.pages)) * pageSize }

func (c *content) readAt(p []byte, off int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(p) > 0 {
		n := copy(p, c.pages[off/pageSize].Value()[off%pageSize:])
		p, off = p[n:], off+int64(n)
	}
}

func (c *content) writeAt(p []byte, off int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(p) > 0 {
		n := min(len(p), int(pageSize-off%pageSize))
		page := p[:n]
		if n < pageSize {
			page = []byte(c.pages[off/pageSize].Value())
			copy(page[off%pageSize:], p)
		}
		if string(page) != c.last.Value() {
			c.last = unique.Make(string(page))
		}
		c.recordLocked(off/pageSize, c.last)
		c.pages[off/pageSize] = c.last
		p, off = p[n:], off+int64(n)
	}
}
