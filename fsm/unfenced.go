package fsm

import (
	"iter"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// IsPlaceholder reports whether an attachment stands for the unknown writers from before a [Revive].
func (a Attachment) IsPlaceholder() bool {
	return a.Gateway == UnknownGateway && a.Session == uuid.Nil
}

// GatewayAttachments iterates over the attachments that gateways have made, in ID order. It leaves out the
// placeholders, because after a restore each idle volume has one.
func (s *State) GatewayAttachments() iter.Seq[Attachment] {
	return func(yield func(Attachment) bool) {
		for a := range s.AttachmentsFrom(0) {
			if !a.IsPlaceholder() && !yield(a) {
				return
			}
		}
	}
}

// An UnfencedRun lists placeholders whose volumes one range fence can cover. No volume from the first one to the last
// has a known writer, which that fence would cut off.
type UnfencedRun struct {
	Copysets     chunk.CopysetRange // of each of the volumes
	Placeholders []Attachment       // in the order of their volumes' IDs
}

// UnfencedRuns returns the placeholders among the next limit writers, starting at the volume from. The caller
// continues at next, unless that is 0.
func (s *State) UnfencedRuns(from chunk.VolumeID, limit int) (runs []UnfencedRun, next chunk.VolumeID) {
	open := make(map[chunk.CopysetRange]int) // for each range of copysets, the position of its open run in runs

	s.scan(byHead, "", number(from), func(key, _ []byte) bool {
		volume, mode, id := key[:8], key[8:9], key[9:]
		if string(mode) != writer {
			return true
		}
		if limit == 0 {
			next = chunk.VolumeID(fromNumber(volume))
			return false
		}
		limit--

		a := indexed[Attachment](s, id)
		if !a.IsPlaceholder() {
			clear(open)
			return true
		}

		copysets := s.RangeOf(s.volume(a.Volume))
		i, isOpen := open[copysets]
		if !isOpen {
			i = len(runs)
			open[copysets] = i
			runs = append(runs, UnfencedRun{Copysets: copysets})
		}
		runs[i].Placeholders = append(runs[i].Placeholders, a)
		return true
	})
	return runs, next
}
