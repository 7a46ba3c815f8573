package chunkserver

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// digest returns a checksum of each local replica. A replica is not Settled if it was written
// during the scan, has entries that are not yet durable, or has lost index records.
func (s *Server) digest(ctx context.Context, req wire.Digest) ([]wire.Digested, error) {
	if err := s.awaitJoin(ctx); err != nil {
		return nil, err
	}
	s.log.DebugContext(ctx, "computing replica digests")
	sums := make(map[chunk.CopysetID]*wire.Digested)
	for _, c := range s.all() {
		sum := &wire.Digested{Copyset: c.id}
		sum.LSN, sum.Settled = s.end(c.id)
		sums[c.id] = sum
	}
	volumes, err := s.store.Volumes()
	if err != nil {
		return nil, err
	}
	for _, volume := range volumes {
		root, ok := req.Roots[volume]
		if !ok {
			continue // being purged
		}
		indices, err := s.store.Chunks([]chunk.VolumeID{volume})
		if err != nil {
			return nil, err
		}
		for _, index := range indices {
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			sum := sums[req.Ranges[root].OrFirst(req.Copysets).Locate(root, index)]
			if sum == nil {
				continue // the replica arrived during the scan
			}
			ref := chunk.Ref{Volume: volume, Index: index}
			err := s.addLayers(sum, ref)
			if _, lost := lostRecord(err); lost && s.withRepair(ctx, func() error { return s.addLayers(sum, ref) }) != nil {
				sum.Settled = false
			} else if err != nil && !lost {
				return nil, err
			}
		}
	}
	digests := make([]wire.Digested, 0, len(sums))
	for _, id := range slices.Sorted(maps.Keys(sums)) {
		sum := *sums[id]
		lsn, settled := s.end(id)
		sum.Settled = sum.Settled && settled && lsn == sum.LSN
		digests = append(digests, sum)
	}
	return digests, nil
}

// end returns the last LSN of a copyset, and whether all entries are visible in the store.
func (s *Server) end(id chunk.CopysetID) (lsn chunk.LSN, settled bool) {
	c := s.known(id)
	if c == nil {
		return 0, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.core.End()
}

// addLayers adds a chunk to its copyset's digest. The result is independent of the order of chunks.
func (s *Server) addLayers(sum *wire.Digested, ref chunk.Ref) error {
	layers, err := s.store.Digest(ref)
	if err != nil {
		return err
	}
	for _, l := range layers {
		b := binary.LittleEndian.AppendUint64(nil, uint64(ref.Volume))
		b = binary.LittleEndian.AppendUint32(b, ref.Index)
		b = binary.LittleEndian.AppendUint64(b, uint64(l.Seq))
		h := sha256.Sum256(append(b, l.Digest[:]...))
		for i := range sum.Sum {
			sum.Sum[i] ^= h[i]
		}
		sum.Layers++
	}
	return nil
}
