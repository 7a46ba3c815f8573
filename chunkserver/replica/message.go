package replica

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// MessageKind is the type of a message. The values are part of the wire format.
type MessageKind uint8

const (
	// Probe, from the primary, asks a member to adopt Config if it is new, send the entries that
	// the primary is missing, and report where its history ends.
	Probe MessageKind = 1
	// Status is the reply to the Probe of the same Round.
	Status MessageKind = 2
	// Append carries the next entry of the history. The primary sends it to the other members. An
	// in-sync member also sends it, before its Status, to a primary that is missing it.
	Append MessageKind = 3
	// Ack tells the primary that the sender's history is durable up to LSN.
	Ack MessageKind = 4
	// Commit, from the primary, announces that entries up to LSN are committed.
	Commit MessageKind = 5
	// Reset tells a syncing member that, from Round on, its history continues after LSN of
	// LastEpoch, with the tokens sent earlier.
	Reset MessageKind = 6
	// An earlier version used 7, so no kind may reuse it.

	// Tokens gives a syncing member the largest tokens of some volumes. It precedes Reset.
	Tokens MessageKind = 8
	// Appoint notifies the primary of Config, which may not know of its role yet.
	Appoint MessageKind = 9
	// Copies gives a syncing member the new content of some parts of one chunk.
	Copies MessageKind = 10
)

func (k MessageKind) String() string {
	switch k {
	case Probe:
		return "probe"
	case Status:
		return "status"
	case Append:
		return "append"
	case Ack:
		return "ack"
	case Commit:
		return "commit"
	case Reset:
		return "reset"
	case Copies:
		return "copies"
	case Tokens:
		return "tokens"
	case Appoint:
		return "appoint"
	}
	return fmt.Sprintf("MessageKind(%d)", uint8(k))
}

// Message is a message between members of a copyset. A member ignores messages of other epochs,
// except that a Probe or Appoint advances it to a larger one.
type Message struct {
	Kind    MessageKind
	Copyset chunk.CopysetID
	Epoch   chunk.Epoch // of the sender's configuration

	Round     uint64                         // Probe, Status: numbers a member's probes within an epoch; Reset, Copies, Tokens: the last probe's
	LSN       chunk.LSN                      // Status, Ack: durable up to here; Commit: the commit point; Reset, Copies: the end of the history
	Last      chunk.LSN                      // Probe, Status: the end of the history, durable or not; see also noEnd
	LastEpoch chunk.Epoch                    // Probe, Status: the epoch of the entry at Last; Reset: of that at LSN
	Committed chunk.LSN                      // Status: the sender's commit point
	Config    *chunk.Copyset                 // Probe, Appoint; its Epoch and ID are the message's
	Entry     chunk.Entry                    // Append; its Commit is the current commit point
	Copies    []chunk.Copy                   // Copies
	Tokens    map[chunk.VolumeID]chunk.Token // Tokens; at most maxTokens
}

// maxTokens bounds the tokens of one message.
const maxTokens = 4096
