package wire

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Diff asks the primary of some copysets which blocks differ between a view and a base view.
// Without a base, it asks which blocks have data. The reply is a chunk.Diff, which may cover only a
// prefix of the range. The encoding is little-endian:
//
//	 0 u32 number of copysets in the volumes' range
//	 4 u64 root of both views' volumes
//	12 u64 attachment, u64 sequence number of the token
//	28 u32 first chunk index
//	32 u32 end chunk index (exclusive)
//	36 u32 approximate size limit of the reply, in bytes
//	40 u16 number of copysets asked for
//	42 u32 first ID of the range, only if the number at 0 has the flag offsetRange
//	   u32 id, u64 epoch of each copyset asked for
//	   the view, and the base if there is one, as in chunk.ParseView
type Diff struct {
	First       chunk.CopysetID // of the range
	Pool        int             // size of the range
	Root        chunk.VolumeID
	Token       chunk.Token // of the volume's writer; zero for others
	From, Until uint32
	Room        uint32
	Epochs      map[chunk.CopysetID]chunk.Epoch
	View, Base  *chunk.View
}

const (
	diffLen = 42

	// offsetRange flags a range that does not begin at ID 0.
	offsetRange = 1 << 31
)

// Range returns the copysets that store the views.
func (d *Diff) Range() chunk.CopysetRange { return chunk.CopysetRange{First: d.First, Count: d.Pool} }

// Append appends the encoding of d.
func (d *Diff) Append(b []byte) []byte {
	le := binary.LittleEndian
	size := uint32(d.Pool)
	if d.First != 0 {
		size |= offsetRange
	}
	b = le.AppendUint32(b, size)
	b = le.AppendUint64(b, uint64(d.Root))
	b = le.AppendUint64(b, d.Token.Attachment)
	b = le.AppendUint64(b, uint64(d.Token.Seq))
	b = le.AppendUint32(b, d.From)
	b = le.AppendUint32(b, d.Until)
	b = le.AppendUint32(b, d.Room)
	b = le.AppendUint16(b, uint16(len(d.Epochs)))
	if d.First != 0 {
		b = le.AppendUint32(b, uint32(d.First))
	}
	for id, epoch := range d.Epochs {
		b = appendTarget(b, id, epoch)
	}
	b = append(b, d.View.Key()...)
	if d.Base != nil {
		b = append(b, d.Base.Key()...)
	}
	return b
}

// ParseDiff decodes a Diff.
func ParseDiff(b []byte) (d Diff, err error) {
	le := binary.LittleEndian
	if len(b) < diffLen {
		return d, fmt.Errorf("%w: diff of %d bytes", chunk.ErrInvalid, len(b))
	}
	d = Diff{
		Pool:  int(le.Uint32(b) &^ offsetRange),
		Root:  chunk.VolumeID(le.Uint64(b[4:])),
		Token: chunk.Token{Attachment: le.Uint64(b[12:]), Seq: chunk.Seq(le.Uint64(b[20:]))},
		From:  le.Uint32(b[28:]), Until: le.Uint32(b[32:]), Room: le.Uint32(b[36:]),
		Epochs: make(map[chunk.CopysetID]chunk.Epoch),
	}
	n, offset := int(le.Uint16(b[40:])), le.Uint32(b)&offsetRange != 0
	b = b[diffLen:]
	if offset {
		if len(b) < 4 {
			return d, fmt.Errorf("%w: diff without the first ID of its range", chunk.ErrInvalid)
		}
		d.First, b = chunk.CopysetID(le.Uint32(b)), b[4:]
	}
	if d.Pool == 0 || d.Pool&(d.Pool-1) != 0 || len(b) < n*targetLen {
		return d, fmt.Errorf("%w: diff of %d of %d copysets", chunk.ErrInvalid, n, d.Pool)
	}
	for range n {
		id, epoch := parseTarget(b)
		d.Epochs[id] = epoch
		b = b[targetLen:]
	}
	if d.View, b, err = chunk.ParseView(b); err != nil || len(b) == 0 {
		return d, err
	}
	if d.Base, b, err = chunk.ParseView(b); err == nil && len(b) > 0 {
		err = fmt.Errorf("%w: %d trailing bytes after the views of a diff", chunk.ErrInvalid, len(b))
	}
	return d, err
}

// maxDiffBytes is the approximate size limit, in bytes, of all replies to one Diff together.
const maxDiffBytes = 256 << 10

// Ask sends d in parallel to the primaries of all copysets involved, and merges their replies.
// copysets is the volumes' range. Ask returns the first error, and does not retry.
func (d Diff) Ask(ctx context.Context, copysets []chunk.Copyset, connect func(context.Context, chunk.ChunkserverID) (*Conn, error)) (chunk.Diff, error) {
	d.First, d.Pool = copysets[0].ID, len(copysets)
	questions := make(map[chunk.ChunkserverID]*Diff)
	for id := range d.reach() {
		primary := copysets[id-d.First].Primary
		q := questions[primary]
		if q == nil {
			own := d
			own.Epochs = make(map[chunk.CopysetID]chunk.Epoch)
			q = &own
			questions[primary] = q
		}
		q.Epochs[id] = copysets[id-d.First].Epoch
	}
	var mu sync.Mutex
	answers := []chunk.Diff{{From: d.From, Next: d.Until}}
	asking, ctx := errgroup.WithContext(ctx)
	for primary, q := range questions {
		q.Room = uint32(maxDiffBytes / len(questions))
		asking.Go(func() error {
			answer, err := q.ask(ctx, primary, connect)
			if err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			answers = append(answers, answer)
			return nil
		})
	}
	if err := asking.Wait(); err != nil {
		return chunk.Diff{}, err
	}
	return chunk.JoinDiffs(answers), nil
}

// reach returns the copysets that hold chunks of the requested range.
func (d *Diff) reach() map[chunk.CopysetID]bool {
	reach := make(map[chunk.CopysetID]bool)
	for i := d.From; i < d.Until && len(reach) < d.Pool; i++ {
		reach[d.Range().Locate(d.Root, i)] = true
	}
	return reach
}

func (d *Diff) ask(ctx context.Context, primary chunk.ChunkserverID, connect func(context.Context, chunk.ChunkserverID) (*Conn, error)) (chunk.Diff, error) {
	conn, err := connect(ctx, primary)
	if err != nil {
		return chunk.Diff{}, err
	}
	reply, err := conn.Call(ctx, KindDiff, d.Append(nil), nil)
	if err != nil {
		return chunk.Diff{}, err
	}
	answer, err := chunk.ParseDiff(reply)
	if err == nil && (answer.From != d.From || answer.Next > d.Until) {
		err = fmt.Errorf("chunkserver %d: requested chunks %d to %d, got %d to %d", primary, d.From, d.Until, answer.From, answer.Next)
	}
	return answer, err
}
