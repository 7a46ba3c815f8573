package fsm

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
)

// The state machine words some messages itself, and stores them. Servers of different versions may word them
// differently, and a server whose digest differs stops. So from format 13 on, the digest leaves these messages out,
// and no command decides anything by their text:
//
//   - the refusal or the warning in a receipt;
//   - the texts of an event that has a Topic;
//   - the Failure of a move whose leases have lapsed.
//
// Text that a command carries needs no exception, because all servers read it from the log. Below format 13 the digest
// covers every message, so a new wording must keep the old one for those formats.
const wordingFormat = 13

// topic returns the Topic of an event of some kind about some objects, or "" if the format has no topics.
func (s *State) topic(kind string, objects ...string) string {
	if s.Format() < wordingFormat {
		return ""
	}

	sum := sha256.New()
	for _, name := range objects {
		add(sum, []byte(name))
	}
	return kind + " " + hex.EncodeToString(sum.Sum(nil)[:8])
}

// withoutWording returns the part of a stored value that all servers must have in common.
func withoutWording(bucket string, key, value []byte) []byte {
	switch bucket {
	case bucketReceipts:
		if isReceiptKey(key) {
			record, _ := splitReceipt(value)
			return record
		}
	case Event{}.table():
		if mayHaveField(value, `"Topic":`) {
			if e := parse[Event](value); e.Topic != "" {
				e.What, e.Why, e.Do = "", "", ""
				return marshalLike(&e, value)
			}
		}
	case Volume{}.table():
		if mayHaveField(value, `"Lapsed":`) {
			if v := parse[Volume](value); v.Move != nil && v.Move.Job.Lapsed {
				v.Move.Job.Failure = ""
				return marshalLike(&v, value)
			}
		}
	}
	return value
}

// mayHaveField reports whether a stored value may have an optional field, given by its JSON key. It saves decoding
// most JSON records.
func mayHaveField(value []byte, key string) bool {
	return isBinary(value) || bytes.Contains(value, []byte(key))
}
