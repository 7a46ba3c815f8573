package chunk

import (
	"encoding/binary"
	"fmt"
	"unsafe"
)

// OpKind is the type of an operation. Its values are part of the journal and wire formats.
type OpKind uint8

const (
	// OpWrite stores Data in layer Token.Seq of Ref.
	OpWrite OpKind = 1
	// OpZero marks a range of layer Token.Seq of Ref as zero, which hides the data in older layers
	// and in the parent.
	OpZero OpKind = 2
	// OpPurge frees the blocks of Ref, in layers up to UpTo, that none of Views can read.
	OpPurge OpKind = 3
	// OpFlatten gives a clone the blocks in a range of Ref that any of Views still reads from the
	// parent.
	OpFlatten OpKind = 4
	// OpFence makes the copyset reject operations on Ref.Volume that carry a smaller Token.
	OpFence OpKind = 5
)

func (k OpKind) String() string {
	switch k {
	case OpWrite:
		return "write"
	case OpZero:
		return "zero"
	case OpPurge:
		return "purge"
	case OpFlatten:
		return "flatten"
	case OpFence:
		return "fence"
	}
	return fmt.Sprintf("OpKind(%d)", uint8(k))
}

// MaxViews is the maximum number of views in one operation.
const MaxViews = 1 << 15

// Op is an operation on a chunk. Operations are deterministic and idempotent.
type Op struct {
	Kind  OpKind
	Ref   Ref
	Token Token  // the writer's token; zero for OpPurge and OpFlatten
	Off   uint32 // byte offset in the chunk, block-aligned; for OpWrite, OpZero and OpFlatten
	Len   uint32 // bytes, block-aligned, from one block to MaxOp; up to Size for OpZero

	Sums []uint32 // OpWrite: the Checksum of each block of Data
	Data []byte   // OpWrite: Len bytes

	// Memory, if not nil, is the pooled buffer that backs Data and Sums. A callee that retains the
	// operation after it returns must call Pin.
	Memory Memory

	// Views lists all remaining views of the volume for OpPurge, and all views of the clone for
	// OpFlatten. It includes the head, frozen at the sequence number that was current when the list
	// was built, so it covers every block that a later snapshot can see.
	Views []*View
	UpTo  Seq // OpPurge: the sequence number up to which Views is complete
}

// Memory is a reference-counted buffer; see package buffer.
type Memory interface {
	Pin()
	Unpin()
}

// Pin prevents the reuse of o's buffer until the matching Unpin.
func (o *Op) Pin() {
	if o.Memory != nil {
		o.Memory.Pin()
	}
}

// Unpin releases one Pin. The caller must not use o's data afterward.
func (o *Op) Unpin() {
	if o.Memory != nil {
		o.Memory.Unpin()
	}
}

// opFixed is the length in bytes of the fixed-size fields of an encoded Op.
const opFixed = 48

// AppendHeader appends the encoding of o to b, except for Data, which the caller sends next. The
// format is little-endian:
//
//	 0 u8  kind
//	 1 u8  0
//	 2 u16 number of views
//	 4 u32 chunk index
//	 8 u64 volume
//	16 u64 token: attachment
//	24 u64 token: sequence number
//	32 u32 offset
//	36 u32 length
//	40 u64 up to
//	48 u32 checksum of each block (OpWrite)
//	   views, as in ParseView
//	   data (OpWrite)
func (o *Op) AppendHeader(b []byte) []byte {
	le := binary.LittleEndian
	b = append(b, byte(o.Kind), 0)
	b = le.AppendUint16(b, uint16(len(o.Views)))
	b = le.AppendUint32(b, o.Ref.Index)
	b = le.AppendUint64(b, uint64(o.Ref.Volume))
	b = le.AppendUint64(b, o.Token.Attachment)
	b = le.AppendUint64(b, uint64(o.Token.Seq))
	b = le.AppendUint32(b, o.Off)
	b = le.AppendUint32(b, o.Len)
	b = le.AppendUint64(b, uint64(o.UpTo))
	for _, sum := range o.Sums {
		b = le.AppendUint32(b, sum)
	}
	for _, v := range o.Views {
		b = append(b, v.key...)
	}
	return b
}

// ParseOp decodes an operation that occupies all of b. The result's Data aliases b, and Sums may
// too. ParseOp validates the range and rejects fields that the kind does not use. It does not check
// Data against Sums; see [Op.Verify].
func ParseOp(b []byte) (Op, error) {
	o, views, rest, err := parseHeader(b)
	if err != nil {
		return Op{}, err
	}
	if o.Kind == OpWrite {
		if len(rest) != int(o.Len) {
			return Op{}, fmt.Errorf("%w: write of %d bytes with %d bytes of data", ErrInvalid, o.Len, len(rest))
		}
		o.Data = rest
		return o, nil
	}
	for range views {
		v, after, err := ParseView(rest)
		if err != nil {
			return Op{}, err
		}
		if v.volume != o.Ref.Volume {
			return Op{}, fmt.Errorf("%w: %v of volume %d with a view of volume %d", ErrInvalid, o.Kind, o.Ref.Volume, v.volume)
		}
		o.Views, rest = append(o.Views, v), after
	}
	if len(rest) != 0 {
		return Op{}, fmt.Errorf("%w: %d bytes after %v", ErrInvalid, len(rest), o.Kind)
	}
	return o, nil
}

// ParseWrite decodes the header of a write whose data is stored elsewhere, and returns the bytes
// after the header.
func ParseWrite(b []byte) (o Op, rest []byte, err error) {
	o, _, rest, err = parseHeader(b)
	if err == nil && o.Kind != OpWrite {
		err = fmt.Errorf("%w: got %v, want a write", ErrInvalid, o.Kind)
	}
	return o, rest, err
}

// parseHeader decodes an operation's fixed-size fields and, for a write, its checksums.
func parseHeader(b []byte) (o Op, views int, rest []byte, err error) {
	if len(b) < opFixed {
		return Op{}, 0, nil, fmt.Errorf("%w: operation of %d bytes", ErrInvalid, len(b))
	}
	le := binary.LittleEndian
	o = Op{
		Kind:  OpKind(b[0]),
		Ref:   Ref{VolumeID(le.Uint64(b[8:])), le.Uint32(b[4:])},
		Token: Token{le.Uint64(b[16:]), Seq(le.Uint64(b[24:]))},
		Off:   le.Uint32(b[32:]),
		Len:   le.Uint32(b[36:]),
		UpTo:  Seq(le.Uint64(b[40:])),
	}
	views, rest = int(le.Uint16(b[2:])), b[opFixed:]
	if err := o.check(views); err != nil {
		return Op{}, 0, nil, err
	}
	if o.Kind != OpWrite {
		return o, views, rest, nil
	}
	blocks := int(o.Len / BlockSize)
	if len(rest) < 4*blocks {
		return Op{}, 0, nil, fmt.Errorf("%w: write of %d bytes with %d bytes of sums", ErrInvalid, o.Len, len(rest))
	}
	o.Sums = uint32s(rest[:4*blocks])
	return o, views, rest[4*blocks:], nil
}

var littleEndian = binary.NativeEndian.Uint16([]byte{1, 0}) == 1

// uint32s decodes little-endian values. The result aliases b if byte order and alignment allow.
func uint32s(b []byte) []uint32 {
	first := unsafe.Pointer(unsafe.SliceData(b))
	if littleEndian && uintptr(first)%4 == 0 {
		return unsafe.Slice((*uint32)(first), len(b)/4)
	}
	found := make([]uint32, len(b)/4)
	for i := range found {
		found[i] = binary.LittleEndian.Uint32(b[4*i:])
	}
	return found
}

// check returns an error if the fixed-size fields of o are inconsistent.
func (o *Op) check(views int) error {
	limit := uint32(MaxOp)
	switch o.Kind {
	case OpWrite:
	case OpZero:
		limit = Size
	case OpPurge, OpFence:
		limit = 0
	case OpFlatten:
	default:
		return fmt.Errorf("%w: operation of unknown kind %d", ErrInvalid, uint8(o.Kind))
	}
	ranged := limit > 0
	switch {
	case o.Ref.Volume == 0:
		return fmt.Errorf("%w: %v of volume 0", ErrInvalid, o.Kind)
	case !ranged && (o.Off != 0 || o.Len != 0):
		return fmt.Errorf("%w: %v with a range", ErrInvalid, o.Kind)
	case ranged && !InChunk(o.Off, o.Len, limit):
		return fmt.Errorf("%w: %v of %d bytes at %d", ErrInvalid, o.Kind, o.Len, o.Off)
	case views > 0 && o.Kind != OpPurge && o.Kind != OpFlatten, views > MaxViews:
		return fmt.Errorf("%w: %v with %d views", ErrInvalid, o.Kind, views)
	case (o.Kind == OpWrite || o.Kind == OpZero) && (o.Token.Seq == 0 || o.Token.Seq == MaxSeq):
		return fmt.Errorf("%w: %v at sequence number %d", ErrInvalid, o.Kind, o.Token.Seq)
	case o.Kind != OpPurge && o.UpTo != 0:
		return fmt.Errorf("%w: %v with UpTo set", ErrInvalid, o.Kind)
	}
	return nil
}

// Validate returns an error unless ParseOp would accept the encoding of o. It does not check Data
// against Sums; see [Op.Verify].
func (o *Op) Validate() error {
	if err := o.check(len(o.Views)); err != nil {
		return err
	}
	blocks, bytes := 0, 0
	if o.Kind == OpWrite {
		blocks, bytes = int(o.Len/BlockSize), int(o.Len)
	}
	if len(o.Sums) != blocks || len(o.Data) != bytes {
		return fmt.Errorf("%w: %v of %d bytes with %d bytes of data and %d sums", ErrInvalid, o.Kind, o.Len, len(o.Data), len(o.Sums))
	}
	for _, v := range o.Views {
		if err := v.validate(o.Ref.Volume); err != nil {
			return err
		}
	}
	return nil
}

// InChunk reports whether the n bytes at off are block-aligned, non-empty, within a chunk, and at
// most limit.
func InChunk(off, n, limit uint32) bool {
	return off%BlockSize == 0 && n%BlockSize == 0 && n > 0 && n <= limit && off <= Size && n <= Size-off
}

// Verify checks a write's Data against its Sums.
func (o *Op) Verify() error {
	for i, sum := range o.Sums {
		if got := Checksum(o.Data[i*BlockSize : (i+1)*BlockSize]); got != sum {
			return fmt.Errorf("%w: block %d of chunk %v has checksum %08x, want %08x",
				ErrInvalid, int(o.Off)/BlockSize+i, o.Ref, got, sum)
		}
	}
	return nil
}

// Entry is an operation at its position in a copyset's history.
type Entry struct {
	Copyset CopysetID
	Epoch   Epoch // in which the primary assigned the LSN
	LSN     LSN
	Commit  LSN // highest LSN that the primary knew to be durable on all in-sync members
	Op      Op
}

// CopysetState is a copyset's durable state in one store. The member resumes from it after a
// restart.
type CopysetState struct {
	Copyset   CopysetID
	Promised  Epoch              // smaller epochs are rejected
	LastEpoch Epoch              // of the entry at Last
	Last      LSN                // end of the history, which is entirely durable
	Commit    LSN                // highest LSN known to be committed
	Tail      []Entry            // the entries after Commit, in order, with their data
	Tokens    map[VolumeID]Token // largest token seen for each volume, including those of writes

	// Corrupt, unless 0, is an LSN in Tail up to which no entry may be sent to another member. The entries up
	// to it may have corrupt data. One that the store could not read at all has only its copyset and LSN.
	Corrupt LSN
}

// End returns the position up to which the replica has the effects of all entries. It is the zero
// Position if the replica has a gap.
func (s CopysetState) End() Position {
	if HasGap(s.Tokens) {
		return Position{}
	}
	return Position{Epoch: s.LastEpoch, LSN: s.Last}
}
