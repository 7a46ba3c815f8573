package actions

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/phrase"
)

// The comment of package api explains claims. The digest of a claim's receipt names the copy that has it.

// A Claim asks for the right to begin a request that a load balancer may repeat. The zero Claim asks for nothing.
type Claim struct {
	ID   string // the balancer's, which all copies share
	Copy string // unique to this copy, and equal in all attempts of the server that has received it

	// Form means that the ID is that of a form of the web UI. A form can make several calls, and draws a new key for
	// each. So all its changes need the claim, including those that accept a key.
	Form bool
}

// AppliesTo reports whether an action needs the claim.
func (c Claim) AppliesTo(a Action) bool {
	harmless := a.ReadOnly || a.BearsRepeat
	return c.ID != "" && !harmless && (c.Form || !a.Keyed)
}

var (
	errClaimed = apierror.New(client.Stopped, "the load balancer has sent this request before, and that copy may have taken effect: check its result before you send it again")
	// errFormClaimed has a final code, because the web UI's client would retry after any other.
	errFormClaimed = apierror.New(client.InvalidStatus, "the load balancer has sent this form before, and it may have taken effect: check the result before you submit it again")
)

// claim returns nil for only one copy of a request. That copy can claim it again, for example at the next leader.
func claim(ctx context.Context, m Metadata, c Copy) error {
	id, name := sha256.Sum256([]byte(c.Claim.ID)), sha256.Sum256([]byte(c.Claim.Copy))
	key := fsm.RequestKey{
		User:   access.CallerOf(ctx).User,
		Key:    phrase.AutomaticKeyPrefix + "claim-" + hex.EncodeToString(id[:]),
		Digest: binary.BigEndian.Uint64(name[:]),
	}

	err := commitClaim(ctx, m, fsm.Once{RequestKey: key, Birth: c.Birth, Command: fsm.RecordEvents{}})
	refused := errors.Is(err, errClaimed) || apierror.IsOutdated(err)
	if refused && c.Claim.Form {
		return errors.Join(errFormClaimed, err)
	}
	return err
}

// commitClaim stores a claim, unless the state has one for its key.
func commitClaim(ctx context.Context, m Metadata, once fsm.Once) error {
	if err := checkClaim(m, once); !errors.Is(err, errUnusedKey) {
		return err
	}

	_, err := m.Do(ctx, once)
	switch refusal, refused := errors.AsType[*fsm.Error](err); {
	case errors.Is(err, cluster.ErrUnknown):
		return cluster.ErrNotLeader // the action has not begun, so the server may try again
	case refused && refusal.Kind == fsm.Exists:
		return checkClaim(m, once)
	}
	return err
}

// checkClaim returns nil if this copy has the claim, errClaimed if another one has it, and errUnusedKey if none has.
func checkClaim(m Metadata, once fsm.Once) error {
	_, err := firstReply(m, once)
	if refusal, refused := errors.AsType[*fsm.Error](err); refused && refusal.Kind == fsm.InvalidArgument { // the receipt has another digest
		return errClaimed
	}
	return err
}
