package wire

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Changed is the primary's reply to a [Survey] of KindChanges: the next chunks after Survey.After
// that were changed or deleted after Survey.Trusted. It is empty only if there are no more.
type Changed struct {
	Chunks    []chunk.Ref `json:",omitempty"`
	Untracked bool        `json:",omitempty"` // the primary cannot list them all
}

// Inspect asks the primary to survey the given chunks. The reply covers a non-empty prefix of them.
type Inspect struct {
	Stream
	Chunks  []chunk.Ref
	Trusted chunk.LSN
}

// PullAll asks the primary to send several parts of one chunk in one message.
//
//	0 u32 flags: 1 Share, 2 Salvage; 4 is reserved, because version 0.14.0 sends it
//	4     each part, encoded as a Pull
type PullAll struct {
	Parts   []Pull // of the same stream and chunk
	Share   bool   // the caller accepts chunk.Copy.Shared
	Salvage bool   // the caller accepts chunk.Copy.Lost
}

// PulledAll is the reply to PullAll.
type PulledAll struct {
	Parts int     // number of leading parts that were sent on the stream; at least one
	Bytes int     // of content in them
	Load  float64 `json:",omitempty"` // how busy clients keep the primary, from 0 to 1

	// Pause is how long the member must wait before its next pull, to spare the primary's network.
	Pause time.Duration `json:",omitempty"`
}

const (
	pullShare   = 1
	pullSalvage = 2
)

// Append appends the encoding of p.
func (p *PullAll) Append(b []byte) []byte {
	var flags uint32
	if p.Share {
		flags |= pullShare
	}
	if p.Salvage {
		flags |= pullSalvage
	}
	b = binary.LittleEndian.AppendUint32(b, flags)
	for i := range p.Parts {
		b = p.Parts[i].Append(b)
	}
	return b
}

// ParsePullAll decodes a PullAll, which has at least one part.
func ParsePullAll(b []byte) (p PullAll, err error) {
	if len(b) <= 4 {
		return p, fmt.Errorf("%w: pull of %d bytes", chunk.ErrInvalid, len(b))
	}
	flags := binary.LittleEndian.Uint32(b)
	p.Share, p.Salvage = flags&pullShare != 0, flags&pullSalvage != 0
	for b = b[4:]; len(b) > 0; {
		n := len(b)
		if n >= pullLen {
			n = min(n, pullLen+bits.OnesCount64(binary.LittleEndian.Uint64(b[44:]))*len(chunk.Hash{}))
		}
		part, err := parsePull(b[:n])
		if err != nil {
			return PullAll{}, err
		}
		p.Parts, b = append(p.Parts, part), b[n:]
		if first := &p.Parts[0]; part.Stream != first.Stream || part.Part.Ref != first.Part.Ref {
			return PullAll{}, fmt.Errorf("%w: pull of %v together with %v", chunk.ErrInvalid, part.Part, first.Part)
		}
	}
	return p, nil
}

// RebuildLimits caps the rate at which each chunkserver receives data for resyncs, in bytes per
// second. Zero means no limit.
type RebuildLimits struct {
	Rebuild   uint64 `json:",omitempty"` // for copysets that are missing a replica
	Rebalance uint64 `json:",omitempty"` // for all others
}

// Rebuild is the progress of a chunkserver's current series of resyncs. It is zero if there is none.
type Rebuild struct {
	Finished, Running int    // resyncs; those that have not computed their size do not count
	Received          uint64 // bytes
	Left              uint64 // bytes that the running resyncs still have to add
	Rate              uint64 // bytes per second; 0 if unknown
}
