package fsm

import (
	"errors"

	"github.com/localsnap/localsnap/internal/phrase"
)

// MaxRequestKey is the maximum length of [RequestKey.Key], in bytes.
const MaxRequestKey = 128

// A RequestKey identifies a client's request across its retries.
type RequestKey struct {
	User   string // each user has separate keys
	Key    string // the idempotency key that the client has chosen
	Digest uint64 // a hash of the action and of the client's parameters
}

// Once applies a command, unless an earlier Once had the same user and key. A request that has timed out can still
// arrive after its retry. Without a key, that late copy would act on the objects that have its names by then.
//
// The result of the first Once is that of its command. The state records it as a [Receipt], also if it is a refusal.
// So Once is the only command that changes the state although it returns an *Error. It records no Stale or Unverified refusal,
// and none that [MustWait] reports, because the leader retries the command after those.
//
// A later Once changes nothing, and fails with Exists. Its caller finds the first result with [State.Receipt].
// If the state may have dropped that result, a Once with a Birth fails with Outdated, which is not recorded.
type Once struct {
	RequestKey
	Clock   uint64  // the leader's reading of the cluster clock
	Command Command `json:"-"` // see Encode

	// ByPath means that the client has named only a path, and that the leader has bound the command to
	// a volume. The receipt must then record the result of [UnboundError].
	ByPath bool `json:",omitempty"`

	// Birth is the next number of [State.ReceiptNumbers] at some time before the request has arrived, or 0 if that
	// is unknown. See birth.go.
	Birth uint64 `json:",omitempty" since:"15,drop"`

	// Patient means that the leader would wait for an [Obstacle] to the command. If the command has one, its refusal
	// is not recorded, and [MustWait] reports it.
	Patient bool `json:",omitempty" since:"15,drop"`
}

// MustWait reports whether err is the refusal of a patient [Once] whose command has an obstacle.
func MustWait(err error) bool {
	refusal, refused := errors.AsType[*Error](err)
	return refused && refusal.mustWait
}

// With returns c with the form that the leader has given to its command.
func (c Once) With(prepared Command) Command {
	c.ByPath = selectsVolume(prepared) && !selectsVolume(c.Command)
	c.Command = prepared
	return c
}

// CheckKey returns the refusal of a [Once] that would not apply its command. It returns nil for all other commands.
// The leader calls it before a step that precedes the command and affects clients, such as a cut or a fence.
func (s *State) CheckKey(c Command) error {
	once, keyed := c.(Once)
	switch {
	case !keyed:
		return nil
	case s.Format() < receiptFormat:
		return errNotUpgraded
	case len(once.Key) > MaxRequestKey:
		return refuse(InvalidArgument, "the idempotency key has %d bytes; the limit is %d", len(once.Key), MaxRequestKey)
	case s.storedReceipt(once.RequestKey) != nil:
		return refuse(Exists, "a request with the idempotency key %q was already executed", once.Key)
	case s.mayHaveLostReceipt(once):
		return refuse(Outdated, "the request was delayed for longer than the cluster remembers requests, so it was not executed now, "+
			"but another copy of it may have taken effect: check its result before you send it again")
	}
	return nil
}

func (c Once) apply(s *State) (any, error) {
	if err := s.CheckKey(c); err != nil {
		return nil, err
	}

	s.hasClientKey = !phrase.IsAutomaticKey(c.Key)
	value, err := s.execute(c.Command)
	s.hasClientKey = false
	if c.ByPath {
		err = errorByPath(c.Command, err)
	}

	var result Receipt
	switch refusal, refused := errors.AsType[*Error](err); {
	case err == nil:
		result = s.receiptOf(c.Command, value)
		result.Warning = WarningOf(value)
	case refused && c.awaitsObstacle(s):
		return nil, &Error{Kind: refusal.Kind, Detail: refusal.Detail, mustWait: true}
	case refused && refusal.Kind != Stale && refusal.Kind != Unverified:
		result.Refusal = refusal
	default:
		return nil, err
	}
	s.storeReceipt(c.RequestKey, max(c.Clock, s.Clock()), s.encodeReceipt(result, c.Digest))
	return value, err
}

func (c Once) awaitsObstacle(s *State) bool {
	if !c.Patient {
		return false
	}
	_, obstructed := s.Obstructed(c.Command)
	return obstructed
}
