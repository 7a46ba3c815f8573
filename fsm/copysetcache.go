package fsm

import (
	"iter"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A copysetCache lets queries decode only the copysets that have changed. The leader's health checks
// read all copysets every few seconds, and decoding them would be most of that work.
//
// An entry is used only if its bytes equal the stored record, so the cache needs no invalidation, and
// views of different ages can share it. It has at most maxCopysets entries. Commands do not use it.
type copysetCache struct {
	mu   sync.Mutex
	byID map[chunk.CopysetID]*decodedCopyset
}

type decodedCopyset struct {
	data   string
	record copyset
}

// decode returns the record that data encodes. The caller may modify it.
func (c *copysetCache) decode(id chunk.CopysetID, data []byte) copyset {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byID == nil {
		c.byID = make(map[chunk.CopysetID]*decodedCopyset)
	}
	known := c.byID[id]
	if known == nil || known.data != string(data) {
		known = &decodedCopyset{data: string(data), record: parse[copyset](data)}
		c.byID[id] = known
	}
	return known.record.clone()
}

// clone returns a copy that shares no memory with c.
func (c copyset) clone() copyset {
	c.Members = slices.Clone(c.Members)
	c.Fences = slices.Clone(c.Fences)
	if c.Fallback != nil {
		fallback := *c.Fallback
		fallback.Chunkservers = slices.Clone(fallback.Chunkservers)
		c.Fallback = &fallback
	}
	return c
}

// copysetRecords iterates over the copysets of all pools.
func (s *State) copysetRecords() iter.Seq[copyset] {
	if s.decoded == nil {
		return recordsFrom[copyset](s, nil)
	}
	return func(yield func(copyset) bool) {
		c := s.bucket(copyset{}.table()).cursor()
		for key, data := c.First(); key != nil; key, data = c.Next() {
			id := chunk.CopysetID(fromNumber(key[len(key)-8:])) // the pool's name precedes it
			if !yield(s.decoded.decode(id, data)) {
				return
			}
		}
	}
}
