package actions

import (
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

func listRestoredAccess(p *params) operation {
	return query(func(s *fsm.State) (reply, error) {
		answer := &client.RestoredAccessReply{Tokens: []client.Token{}, Snapshots: []client.Snapshot{}, Unaccepted: unacceptedRestore(s)}
		answer.WaitingCopysets = len(s.AllSeeking())
		tokens, shared := suspendedAccess(s, p.now)
		for _, t := range tokens {
			answer.Tokens = append(answer.Tokens, renderToken(t))
		}
		for _, n := range shared {
			answer.Snapshots = append(answer.Snapshots, renderSnapshot(s, n))
		}
		for _, e := range s.RestoreEvents() {
			answer.Events = append(answer.Events, renderEvent(e))
		}
		return answer, nil
	})
}

// unacceptedRestore returns the restore that waits for its acceptance, or nil.
func unacceptedRestore(s *fsm.State) *client.UnacceptedRestore {
	if !s.Unaccepted() {
		return nil
	}
	return new(client.UnacceptedRestore(s.LastChange()))
}

// suspendedAccess returns the tokens and the shared snapshots that would work again after the acceptance.
func suspendedAccess(s *fsm.State, now uint64) ([]fsm.Token, []fsm.Snapshot) {
	tokens, shared := s.SuspendedAccess()
	return slices.DeleteFunc(tokens, func(t fsm.Token) bool { return t.Expired(now) }), shared
}

func acceptRestoredAccess(*params) operation { return just(fsm.AcceptRestoredAccess{}) }

func probeSuspension(_ Metadata, s *fsm.State, _ *params) string {
	tokens, shared := s.SuspendedAccess()
	return fingerprint(s.Unaccepted() || len(tokens)+len(shared) > 0)
}
