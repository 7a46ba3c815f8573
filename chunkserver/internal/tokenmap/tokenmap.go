// Package tokenmap has the rule by which an entry changes a copyset's map of tokens. It does no I/O.
//
// The replication protocol and the store each hold such a map, and a restart replaces the first with the second.
// Both must therefore apply the same rule, and so must the simulators' models of the store.
// Package tokenid lists the records in the map.
package tokenmap

import (
	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/rangefence"
	"github.com/localsnap/localsnap/chunkserver/liveness"
)

// An Updater applies operations to the tokens of one copyset. The zero value is ready for use.
type Updater struct {
	pruner rangefence.Pruner
}

// A Change describes the effect of one operation, for a caller that saves or indexes the tokens.
type Change struct {
	Raised      bool             // the operation's token is now that of its ID
	PrunedMarks bool             // the oldest marks were deleted
	Covered     []chunk.VolumeID // the IDs that were deleted because a range fence or another liveness record covers them
}

// Take stores the token of op if it is newer than the one that its ID has. It then deletes the records that op makes
// obsolete. As with append, tokens may be nil, and the caller must continue with the returned map.
func (u *Updater) Take(tokens map[chunk.VolumeID]chunk.Token, op *chunk.Op) (map[chunk.VolumeID]chunk.Token, Change) {
	if erased, erases := liveness.Erased(op); erases {
		delete(tokens, erased)
		return tokens, Change{Covered: []chunk.VolumeID{erased}}
	}

	id := op.Ref.Volume
	change := Change{Raised: op.Token.Compare(tokens[id]) > 0}
	if change.Raised {
		if tokens == nil {
			tokens = make(map[chunk.VolumeID]chunk.Token)
		}
		tokens[id] = op.Token
	}

	switch {
	case ancestry.IsMark(id):
		change.PrunedMarks = ancestry.Prune(tokens)
	case rangefence.Is(id):
		tokens, change.Covered = u.pruner.Prune(tokens, id)
	}
	return tokens, change
}
