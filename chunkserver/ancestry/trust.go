package ancestry

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/tokenid"
)

// IDs that no volume has.
const (
	// disputeVolume has the token of the latest [Dispute]. Its Seq is the epoch.
	disputeVolume chunk.VolumeID = tokenid.Dispute
	// PresumedVolume has the token in whose Seq a checkpoint saves [Trust].Presumed. It is not part of the history.
	PresumedVolume chunk.VolumeID = tokenid.Presumed
)

// Trust specifies how much of a stale replica's content a resync may skip.
type Trust struct {
	// Proven is the LSN up to which the content is known to match the history.
	Proven chunk.LSN

	// Presumed is 0 unless the replica is distrusted. It is then the replica's former commit point. A part that neither
	// side has changed since that LSN is probably equal, but only the digest of its layer can confirm that.
	Presumed chunk.LSN
}

// Distrusted reports whether a resync must compare the digests of all layers.
func (t Trust) Distrusted() bool { return t.Presumed != 0 }

// Baseline returns the LSN after which a changed part must be read, whatever the digests show.
func (t Trust) Baseline() chunk.LSN { return max(t.Proven, t.Presumed) }

// After returns the trust that remains when a replica abandons its own history and adopts another. Distrust outlasts
// that step, so an interrupted resync cannot end it.
func (t Trust) After(own, adopted History) Trust {
	next := Trust{Proven: min(t.Proven, common(own, adopted))}
	if disputed := chunk.Epoch(adopted.Tokens[disputeVolume].Seq); disputed >= own.End.Epoch {
		next.Proven = 0
	}

	// A drive that has lost journal records may have lost other writes too, which no history shows.
	acceptedLoss := own.Tokens[chunk.LossVolume] != adopted.Tokens[chunk.LossVolume]
	lostWrites := acceptedLoss || chunk.HasGap(own.Tokens)
	if t.Distrusted() || next.Proven < t.Proven || lostWrites {
		next.Presumed = min(t.Baseline(), adopted.End.LSN)
	}
	return next
}

// Dispute returns the operation by which a primary records that the in-sync replicas of its epoch differ, although
// they have the same history. A member that is taken out at the end of that epoch is distrusted in its resync.
func Dispute(epoch chunk.Epoch) chunk.Op {
	return record(disputeVolume, uint64(epoch))
}
