package chunk

import "github.com/localsnap/localsnap/chunkserver/internal/tokenid"

// A replica has a gap if its store has lost journal records of the copyset. The replica may then lack
// acknowledged writes, fences and tombstones, so it vouches for nothing.
//
// The store records a gap as the token of GapVolume, so the gap outlasts restarts. There are two ways to end it:
//
//   - A resync completes. The member retains the token when it adopts the primary's history, and deletes it only
//     after it has pulled all differences.
//   - An operator accepts the loss. The token has the largest attachment ID in the history, and an accepted loss
//     gives LossVolume a token with a larger one.

// IDs that no volume has.
const (
	// LossVolume has the token that records a copyset's [Loss] in its history.
	LossVolume VolumeID = tokenid.Loss
	// GapVolume has the token that records a gap. The token's Seq is a [Gap].
	GapVolume VolumeID = tokenid.Gap
)

// Gap is a set of flags that specify what a replica lacks. It is 0 for a replica without a gap. The values are part
// of the store and wire formats.
type Gap uint8

const (
	// GapInContent means that a record was corrupt. The history includes its change, but the content does not,
	// and any block may be affected.
	GapInContent Gap = 1 << iota
	// GapAtEnd means that the journal was lost or rolled back. The history ends too early, and the replica may
	// have been in sync in later epochs than it knows. Blocks that the lost entries overwrote in place no longer
	// match their checksums.
	GapAtEnd
	// GapInResync replaces the other flags when the resync begins. The history is then the primary's, but the
	// content is not yet.
	GapInResync
)

// Token returns the token of GapVolume that records g in a history with the given tokens.
func (g Gap) Token(tokens map[VolumeID]Token) Token {
	return Token{Attachment: CopysetState{Tokens: tokens}.Attachment(), Seq: Seq(g)}
}

// GapToken returns the token that records [GapInContent] in a history with the given tokens.
func GapToken(tokens map[VolumeID]Token) Token { return GapInContent.Token(tokens) }

// GapOf returns the gap of the replica with the given tokens.
func GapOf(tokens map[VolumeID]Token) Gap {
	recorded := tokens[GapVolume]
	if tokens[LossVolume].Attachment > recorded.Attachment {
		return 0
	}
	return Gap(recorded.Seq)
}

// HasGap reports whether the replica with the given tokens has a gap.
func HasGap(tokens map[VolumeID]Token) bool { return GapOf(tokens) != 0 }
