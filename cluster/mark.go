package cluster

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Each server adds a mark to the log entries that it stores, in the Extensions field:
//
//	u64 index of the last entry known to be committed
//	u32 CRC-32C of that index and of the entry's index, term, type and data
//
// The log rebuilds the state after a crash and is replicated to other servers, so undetected
// corruption would spread. Marks are local and never sent. Older versions write entries without
// marks, also after a downgrade, so raft.db records the index from which marks are required.
const markLen = 12

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func mark(l *raft.Log, committed uint64) []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, markLen), committed)
	return binary.BigEndian.AppendUint32(b, markSum(l, b))
}

func markSum(l *raft.Log, committed []byte) uint32 {
	b := binary.BigEndian.AppendUint64(committed[:8:8], l.Index)
	b = append(binary.BigEndian.AppendUint64(b, l.Term), byte(l.Type))
	return crc32.Update(crc32.Checksum(b, castagnoli), castagnoli, l.Data)
}

// checkMark returns the commit index in an entry's mark, whether it has a mark, and whether the
// checksum matches. An unmarked entry is ok.
func checkMark(l *raft.Log) (committed uint64, marked, ok bool) {
	if len(l.Extensions) != markLen {
		return 0, false, true
	}
	return binary.BigEndian.Uint64(l.Extensions), true, binary.BigEndian.Uint32(l.Extensions[8:]) == markSum(l, l.Extensions)
}

// review verifies the entire log before Raft uses it, and recovers the commit index from the marks.
// snapshot is the index of the newest snapshot, or 0.
func (g *guard) review(snapshot uint64) error {
	first, err := g.FirstIndex()
	if err != nil {
		return err
	}
	last, err := g.LastIndex()
	if err != nil {
		return err
	}
	noted, err := g.GetUint64(keyMarked)
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return err
	}
	must := cmp.Or(noted, last+1)
	g.commits(snapshot)
	g.marked = last + 1 // provisional, until the scan is done
	seen := false       // whether a mark was found; entries after the last one are from an older version
	for i := last; i >= max(first, 1); i-- {
		committed, marked, err := g.entry(i, new(raft.Log))
		switch {
		case err == raft.ErrLogNotFound && i > snapshot:
			err = g.read(func() error { return fmt.Errorf("%s: %w: entry %d is missing", g.path, chunk.ErrDamaged, i) })
		case err == raft.ErrLogNotFound: // older versions left a gap when they installed a snapshot
			err = g.write("truncate the log", func() error { return g.disk.DeleteRange(first, i) })
			first = i + 1
		case marked:
			seen = true
			g.commits(committed)
		case seen && i >= must:
			err = g.read(func() error { return g.mismatch(i) })
		case !seen:
			must = last + 1
		}
		if err != nil {
			return err
		}
	}
	g.marked = must
	if must == noted {
		return nil
	}
	return g.SetUint64(keyMarked, must)
}
