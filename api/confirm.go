package api

import (
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/streams"
	"github.com/localsnap/localsnap/fsm"
)

// The leader confirms the tokens of data streams. It authorizes each as it would for GetCaller, so every reason for which
// package access refuses a caller also ends that caller's streams. A deposed leader cannot confirm, because it reads
// linearizably.

// tokensRoute returns the holder of each token. The zero hash stands for a caller without a token.
var tokensRoute = peerRoute[[]fsm.TokenHash, []holder]{"/servers/tokens", (*dataService).lookUpHolders}

// A holder is the leader's view of a token.
type holder struct {
	Refusal string `json:",omitempty"` // why the token is invalid

	Suspended bool `json:",omitempty"` // the refusal lasts only until an administrator accepts the token

	User                  string
	Admin, ReadOnly, Data bool
}

// lookUpHolders answers tokensRoute, and records the use of the tokens.
func (d *dataService) lookUpHolders(ctx context.Context, hashes []fsm.TokenHash) ([]holder, error) {
	s := d.api
	now := uint64(s.now().UnixMicro())
	holders, used := make([]holder, len(hashes)), make([]fsm.Token, len(hashes))

	err := s.metadata.Read(ctx, func(state *fsm.State) error {
		for i, hash := range hashes {
			who := access.ResolveHash(state, hash, s.identity != nil, now)
			used[i] = who.Stored
			holders[i] = holder{User: who.User, Admin: who.Admin, ReadOnly: who.ReadOnly, Data: who.Data}
			if err := who.Authorize("GetCaller", access.AnyUser|access.Readers, ""); err != nil {
				holders[i].Refusal, holders[i].Suspended = apierror.From(err).Detail, client.IsSuspended(err)
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	s.uses.Record(ctx, s.metadata, now, used...)
	return holders, nil
}

// confirm implements streams.Confirm.
func (d *dataService) confirm(ctx context.Context, tokens []string) []streams.Verdict {
	hashes := make([]fsm.TokenHash, len(tokens))
	for i, token := range tokens {
		if token != "" {
			hashes[i] = sha256.Sum256([]byte(token))
		}
	}

	holders, err := tokensRoute.callLeader(ctx, d, hashes)
	if err == nil && len(holders) != len(tokens) {
		err = fmt.Errorf("the leader has answered for %d of %s", len(holders), english.Plural(len(tokens), "token", ""))
	}

	verdicts := make([]streams.Verdict, len(tokens))
	for i, token := range tokens {
		if err != nil {
			verdicts[i] = unconfirmed(err)
			continue
		}
		verdicts[i] = d.judge(token, holders[i])
	}
	return verdicts
}

func unconfirmed(cause error) streams.Verdict {
	return streams.Verdict{Err: fmt.Errorf("%w: no leader confirms the token: %v", streams.ErrUnavailable, cause)}
}

// judge returns the rights that the holder of a token has on the data routes.
func (d *dataService) judge(token string, h holder) streams.Verdict {
	switch {
	case h.Suspended:
		return streams.Verdict{Err: access.ErrSuspended}
	case h.Refusal != "" && token == "":
		return streams.Verdict{Err: errNoToken}
	case h.Refusal != "":
		return streams.Verdict{Err: apierror.Unauthenticated("%s", h.Refusal)}
	case h.User == "" && d.anonymous:
		return streams.Verdict{Rights: streams.Rights{User: fsm.Root, Anonymous: true}}
	case h.User == "":
		return streams.Verdict{Err: errNoToken}
	case !h.Data:
		return streams.Verdict{Err: errNoDataRight}
	}
	return streams.Verdict{Rights: streams.Rights{User: h.User, Admin: h.Admin, ReadOnly: h.ReadOnly}}
}
