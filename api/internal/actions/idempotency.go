package actions

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"maps"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/idempotency"
)

// A client gives all attempts of a request the same idempotency key. The state records the key and the result
// in the same command as the change (see fsm.Once). Every further copy gets its reply from that receipt.

const warningKeyIgnored = "Idempotency-Key is ignored until all metadata servers are upgraded, so a late copy of this request can take effect again"

// digest returns a hash of the parameters that the action has read, including Action. It does not depend on their
// order or encoding, or on the API's version.
func (p *params) digest() uint64 {
	canonical := make([]byte, 0, 256)
	for _, name := range slices.Sorted(maps.Keys(p.read)) {
		if name == "Version" || !p.has(name) {
			continue
		}
		for _, text := range []string{name, p.optional(name)} {
			canonical = binary.AppendUvarint(canonical, uint64(len(text)))
			canonical = append(canonical, text...)
		}
	}

	sum := sha256.Sum256(canonical)
	return binary.BigEndian.Uint64(sum[:])
}

// requestKeyKey is the context key of the fsm.RequestKey that the request's command must carry.
type requestKeyKey struct{}

// withKey adds the request's idempotency key, if it has one, to its command.
func withKey(ctx context.Context, c fsm.Command) fsm.Command {
	if key, ok := ctx.Value(requestKeyKey{}).(fsm.RequestKey); ok {
		return fsm.Once{RequestKey: key, Command: c}
	}
	return c
}

// executeOnce executes an authorized request, unless an earlier one had the same key. An empty key matches none.
// The warning is for the reply, whether or not the request fails.
func (r Request) executeOnce(ctx context.Context, m Metadata, key string) (answer reply, warning string, err error) {
	if key == "" {
		answer, err = r.do(ctx, m)
		return answer, "", err
	}

	who := access.CallerOf(ctx)
	requestKey := fsm.RequestKey{User: cmp.Or(who.User, r.user), Key: key, Digest: r.params.digest()}

	first, err := firstReply(m, requestKey)
	if errors.Is(err, errNoReceipts) {
		answer, err = r.do(ctx, m)
		if idempotency.IsAutomaticKey(key) { // the client has sent no key, so it expects nothing of one
			return answer, "", err
		}
		return answer, warningKeyIgnored, err
	}
	if !errors.Is(err, errUnusedKey) {
		return first, "", err
	}

	answer, err = r.do(context.WithValue(ctx, requestKeyKey{}, requestKey), m)
	if err == nil || apierror.From(err).Code == client.Stopped {
		return answer, "", err
	}

	// Another copy may have overtaken this one. The state has then refused this copy, or the other's effect has
	// made one of its checks fail.
	if first, firstErr := firstReply(m, requestKey); !errors.Is(firstErr, errUnusedKey) {
		return first, "", firstErr
	}
	return nil, "", err
}

var (
	errUnusedKey  = errors.New("no request has used the idempotency key")
	errNoReceipts = errors.New("the metadata format has no idempotency keys")
)

// firstReply returns the reply or the refusal of the first request with a key, or else errUnusedKey or errNoReceipts.
// The leader's own state suffices for that: a receipt never changes, and fsm.Once looks for it again.
func firstReply(m Metadata, key fsm.RequestKey) (first reply, err error) {
	err = m.ReadLocal(func(s *fsm.State) error {
		receipt, err := s.Receipt(key)
		switch refusal, refused := errors.AsType[*fsm.Error](err); {
		case refused && refusal.Kind == fsm.Unsupported:
			return errNoReceipts
		case err != nil:
			return err
		case receipt == nil:
			return errUnusedKey
		case receipt.Refusal != nil:
			return receipt.Refusal
		}
		first = renderReceipt(s, *receipt)
		first.Head().Warnings = receipt.Warning
		return nil
	})
	return first, err
}

// renderReceipt returns the reply of a request that has succeeded. TestGolden compares it with the first reply.
func renderReceipt(s *fsm.State, r fsm.Receipt) reply {
	switch {
	case r.Clone != 0:
		return &client.CloneReply{UUID: r.UUID.String(), ID: measure.FileID(fsm.Volume{ID: r.Clone, Time: r.Created})}
	case r.UUID != uuid.Nil:
		return &client.UUIDReply{UUID: r.UUID.String()}
	case r.Undo != nil:
		return &client.RecoverGroupReply{Undo: *r.Undo}
	case r.Snapshots != nil:
		return renderSnapshots(s, r.Snapshots, len(r.Snapshots))
	case r.Reservation != nil:
		return replyReservation(*r.Reservation)
	}
	return &client.Reply{}
}
