package chunk

import "math"

// A replica has a gap if its store could not replay one of the copyset's journal records. Its content then
// lacks a change that its history includes, and nothing shows which blocks that change had affected.
//
// The store records a gap as the token of GapVolume, whose attachment ID is the largest in the history. A
// resync replaces all tokens, and so ends the gap. An accepted loss ends it too, because it adds a token
// with a larger attachment ID.

// GapVolume is an ID that no volume has.
const GapVolume VolumeID = math.MaxUint64 - 2

// GapToken returns the token of GapVolume that records a gap in a history with the given tokens.
func GapToken(tokens map[VolumeID]Token) Token {
	return Token{Attachment: CopysetState{Tokens: tokens}.Attachment(), Seq: 1}
}

// HasGap reports whether the replica with the given tokens has a gap.
func HasGap(tokens map[VolumeID]Token) bool {
	recorded, found := tokens[GapVolume]
	return found && recorded == GapToken(tokens)
}
