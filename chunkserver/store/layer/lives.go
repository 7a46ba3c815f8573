package layer

import (
	"slices"
	"unique"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
)

// The leader, to know what volumes take, asks for the lives of all their blocks, again and again.
// So those of a chunk are kept until it changes, which takes some 50 bytes: most chunks have the
// same ones. The first change after a question makes the volume one that has altered.

// maxLives bounds the chunks whose lives are kept. Of others they are worked out each time.
const maxLives = 1 << 20

// lives are the encoded lives of a chunk's blocks, as package space has them. The zero value
// stands for those that are being worked out.
type lives = unique.Handle[string]

// Lives returns the encoded lives of a chunk's blocks. The turns of its volume are known up to a
// sequence number.
func (t *Table) Lives(ref chunk.Ref, turns []space.Turn, upTo chunk.Seq) (string, error) {
	t.counting.Lock() // avoids concurrent computations of the same result
	defer t.counting.Unlock()
	s := t.shard(ref.Index)
	s.mu.Lock()
	if known, ok := s.lives[ref]; ok {
		s.mu.Unlock()
		return known.Value(), nil
	}
	if c := s.columns.get(ref); c != nil {
		c.altered = false
	}
	s.lives[ref] = lives{}
	s.mu.Unlock()
	layers, err := s.blocks(ref)
	found := ""
	if err == nil {
		found = string(space.Of(layers, turns).Encode())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, unchanged := s.lives[ref]; unchanged {
		if err == nil && len(s.lives) <= maxLives/shards && (len(layers) == 0 || layers[len(layers)-1].Seq <= upTo) {
			s.lives[ref] = unique.Make(found)
		} else {
			delete(s.lives, ref)
		}
	}
	return found, err
}

// blocks returns the layers of a chunk, ascending. Nothing of them is kept in memory.
func (s *shard) blocks(ref chunk.Ref) (layers []space.Layer, err error) {
	s.mu.RLock() // so what is in no column is saved, and stays as it is
	defer s.mu.RUnlock()
	err = s.table.db.View(func(tx *bbolt.Tx) error {
		seen, err := s.seen(tx, chunk.NewView(ref.Volume, chunk.NewLineage(), nil), ref.Index)
		if err != nil {
			return err
		}
		for _, g := range slices.Backward(seen) {
			l := space.Layer{Seq: g.id.Seq}
			add := func(i int, data, zero uint64) { l.Data[i], l.Zero[i] = data, zero }
			if g.layer != nil {
				g.layer.each(func(i int, p *part) { add(i, p.data, p.zero) })
			} else if err := savedBlocks(tx, g.id, add); err != nil {
				return err
			}
			layers = append(layers, l)
		}
		return nil
	})
	return layers, err
}

// alter notes that c changes. mu must be held for writing.
func (s *shard) alter(c *column) {
	if c.altered {
		return
	}
	c.altered = true
	delete(s.lives, c.ref)
	t := s.table
	t.altering.Lock()
	defer t.altering.Unlock()
	t.alterations++
	t.altered[c.ref.Volume] = t.alterations
}

// Altered returns the volumes, ascending, some chunk of which has changed since an earlier answer
// and since its lives were last asked for, and what to name as that answer the next time. Who
// asks so has taken in the earlier answer, which is forgotten.
func (t *Table) Altered(since uint64) (volumes []chunk.VolumeID, now uint64) {
	t.altering.Lock()
	defer t.altering.Unlock()
	for volume, at := range t.altered {
		if at <= since {
			delete(t.altered, volume)
		} else {
			volumes = append(volumes, volume)
		}
	}
	slices.Sort(volumes)
	return volumes, t.alterations
}
