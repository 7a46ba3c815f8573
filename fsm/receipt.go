package fsm

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// receiptFormat is the first format with receipts.
const receiptFormat = 12

// shortReceiptFormat is the first format whose receipts omit the lineages of snapshots.
const shortReceiptFormat = 14

// maxReceiptMessage is the number of bytes that a receipt keeps of a refusal or a warning, from format 13 on.
const maxReceiptMessage = 1024

// A Receipt is the recorded result of a [Once]. It has the parts of the command's value that a client
// receives. The zero Receipt is a success without such a value.
type Receipt struct {
	Refusal *Error `json:",omitempty"`
	Warning string `json:",omitempty"` // see WarningOf

	UUID        uuid.UUID      `json:",omitzero"`  // the snapshot or the task
	Clone       chunk.VolumeID `json:",omitempty"` // the first ID of the clone
	Created     uint64         `json:",omitempty"` // Volume.Time of the clone
	Undo        *string        `json:",omitempty"` // the value of RecoverGroup
	Snapshots   []Snapshot     `json:",omitempty"`
	Reservation *Reservation   `json:",omitempty"`
}

// WarningOf returns the warning for the user that a command's value contains, or "". A warning about a volume begins
// with its path, by which package client recognizes it.
func WarningOf(value any) string {
	switch value := value.(type) {
	case protectionGaps:
		return string(value)
	case nameWarning:
		return string(value)
	case imageWarning:
		return string(value)
	case Adoption:
		return value.Warning
	case repeatWarning:
		return string(value)
	case Task:
		return value.Warning
	case Snapshot:
		return value.Warning
	case []Snapshot:
		if len(value) > 0 {
			return value[0].Warning
		}
	}
	return ""
}

// receiptOf returns the receipt of a command that has succeeded.
func (s *State) receiptOf(c Command, value any) Receipt {
	switch c.(type) {
	case CreateSnapshot, CommitUpdate:
		return Receipt{UUID: value.(Snapshot).UUID}
	case CreateSnapshots, SaveDraft, ConvertToImages, ConfirmImage:
		return Receipt{Snapshots: s.withoutLineages(value.([]Snapshot))}
	case Clone, ResetClone:
		task := value.(Task)
		return Receipt{UUID: task.UUID, Clone: s.volume(task.Volume).FirstID(), Created: task.Time}
	case Recover:
		return Receipt{UUID: value.(Task).UUID}
	case RecoverGroup:
		return Receipt{Undo: new(value.(string))}
	case Reserve, Pair, TakeOver, CreateStandby, BeginDraft:
		return Receipt{Reservation: new(value.(Reservation))}
	}
	return Receipt{}
}

// withoutLineages returns snapshots as a receipt stores them. No reply needs a lineage, which grows with each rollback
// and failed draft.
func (s *State) withoutLineages(snapshots []Snapshot) []Snapshot {
	if s.Format() < shortReceiptFormat {
		return snapshots
	}

	short := slices.Clone(snapshots)
	for i := range short {
		short[i].Lineage = nil
	}
	return short
}

// Receipt returns the result of the [Once] that had a user's key, or nil if the state has none. It fails with
// InvalidArgument if that Once had another digest, and with Unsupported if the format has no receipts.
func (s *State) Receipt(key RequestKey) (*Receipt, error) {
	if s.Format() < receiptFormat {
		return nil, errNotUpgraded
	}
	data := s.storedReceipt(key)
	if data == nil {
		return nil, nil
	}

	record, message := splitReceipt(data)
	stored := parse[receiptRecord](record)
	if stored.Digest != key.Digest {
		return nil, refuse(InvalidArgument, "the idempotency key %q was used with another action or other parameters: use a new key for each request", key.Key)
	}

	if len(message) > 0 {
		stored.setMessage(string(message))
	}
	for i := range stored.Snapshots {
		stored.Snapshots[i].Path = stored.Paths[i]
	}
	if r := stored.Reservation; r != nil {
		r.Path, r.Name, r.Mark, r.Encrypted = stored.Paths[0], stored.Name, stored.Mark, stored.Encrypted
	}
	return &stored.Receipt, nil
}

// A receiptRecord is the stored form of a Receipt.
type receiptRecord struct {
	Number uint64 `json:",omitempty"` // see birth.go; receiptNumber expects it first in JSON
	Digest uint64 // see RequestKey
	Receipt

	// The records of snapshots and reservations omit the fields that queries take from the volume. A receipt
	// must store them, because it can outlive the volume.
	Paths     []string `json:",omitempty"`
	Name      string   `json:",omitempty"`
	Mark      Mark     `json:",omitempty"`
	Encrypted bool     `json:",omitempty"`
}

// encodeReceipt returns the value under which the state stores r. From format 13 on, the text of the refusal or of
// the warning follows the record, so that the digest and the weight can leave it out.
func (s *State) encodeReceipt(r Receipt, digest uint64) []byte {
	if s.Format() < wordingFormat {
		return r.encode(0, digest, s.Format())
	}

	message := r.Warning
	r.Warning = ""
	if r.Refusal != nil {
		message = r.Refusal.Detail
		r.Refusal = &Error{Kind: r.Refusal.Kind}
	}
	return joinReceipt(r.encode(s.nextReceiptNumber(), digest, s.Format()), shorten(message, maxReceiptMessage))
}

// joinReceipt returns the stored form of a receipt. Only a binary record can contain a newline, so it needs a length:
//
//	record as JSON | newline | message
//	binaryMark | u32 length of the record | binary record | message
func joinReceipt(record []byte, message string) []byte {
	if !isBinary(record) {
		return append(record, "\n"+message...)
	}

	data := append(make([]byte, 0, receiptHeaderLen+len(record)+len(message)), binaryMark)
	data = binary.BigEndian.AppendUint32(data, uint32(len(record)))
	return append(append(data, record...), message...)
}

const receiptHeaderLen = 5

// splitReceipt is the inverse of joinReceipt. It also accepts the bare record of format 12.
func splitReceipt(data []byte) (record, message []byte) {
	if !isBinary(data) {
		record, message, _ = bytes.Cut(data, []byte("\n"))
		return record, message
	}

	end := receiptHeaderLen + binary.BigEndian.Uint32(data[1:])
	return data[receiptHeaderLen:end], data[end:]
}

func (r *Receipt) setMessage(message string) {
	if r.Refusal != nil {
		r.Refusal.Detail = message
		return
	}
	r.Warning = message
}

// shorten cuts the middle out of a message that has more than limit bytes. A message is long because it quotes a
// long input, and its two ends name the object and the fault.
func shorten(message string, limit int) string {
	if len(message) <= limit {
		return message
	}

	const gap = "..."
	kept := (limit - len(gap)) / 2
	return strings.ToValidUTF8(message[:kept]+gap+message[len(message)-kept:], "")
}

func (r Receipt) encode(number, digest, format uint64) []byte {
	stored := receiptRecord{Number: number, Digest: digest, Receipt: r}
	for _, n := range r.Snapshots {
		stored.Paths = append(stored.Paths, n.Path)
	}
	if reserved := r.Reservation; reserved != nil {
		stored.Paths = []string{reserved.Path}
		stored.Name, stored.Mark, stored.Encrypted = reserved.Name, reserved.Mark, reserved.Encrypted
	}
	return marshal(&stored, format)
}
