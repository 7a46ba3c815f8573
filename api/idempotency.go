package api

import (
	"net/http"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/fsm"
)

const (
	headerIdempotencyKey = "Idempotency-Key"
	// headerForwardedKey replaces headerIdempotencyKey between servers. net/http would repeat a POST that has
	// the standard header, although a leader before format 12 would execute both copies.
	headerForwardedKey = "Localsnap-Idempotency-Key"

	// receiptFormat is the first metadata format in which a key has an effect.
	receiptFormat = 12
)

// idempotencyKey returns the key of r. It returns "" if r has none, or if the action takes none.
func idempotencyKey(r *http.Request, action actions.Action) (string, error) {
	keys := slices.Concat(r.Header[headerIdempotencyKey], r.Header[headerForwardedKey])
	if len(keys) == 0 || !action.Keyed {
		return "", nil
	}
	if len(keys) > 1 {
		return "", apierror.New(client.BadRequest, "header %s is repeated: send it once", headerIdempotencyKey)
	}

	key := keys[0]
	unprintable := strings.ContainsFunc(key, func(c rune) bool { return c < ' ' || c > '~' })
	if key == "" || len(key) > fsm.MaxRequestKey || unprintable {
		return "", apierror.New(client.BadRequest, "header %s must have 1 to %d printable ASCII characters: use a UUID, for example", headerIdempotencyKey, fsm.MaxRequestKey)
	}
	return key, nil
}

// storesReceipts reports whether the cluster is known to honor idempotency keys. A follower's state may lag, but the
// format never decreases.
func (s *service) storesReceipts() bool {
	if !s.receipts.Load() {
		_ = s.metadata.ReadLocal(func(state *fsm.State) error { // an unreadable state proves nothing
			s.receipts.Store(state.Format() >= receiptFormat)
			return nil
		})
	}
	return s.receipts.Load()
}
