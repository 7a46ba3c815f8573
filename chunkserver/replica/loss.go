package replica

import "github.com/localsnap/localsnap/chunkserver/chunk"

// lossVolume is an ID that no volume has. Its token records the copyset's [chunk.Loss] in the
// history, so that stores persist the loss and resyncs copy it like any other token.
const lossVolume = chunk.LossVolume

func lossToken(loss chunk.Loss) chunk.Token {
	return chunk.Token{Attachment: loss.Attachment, Seq: chunk.Seq(loss.Volume)}
}

// loss combines the losses in the configuration and in the history. The configuration knows of a
// new loss first, and only the history knows of one that restored metadata predates.
func (c *Core) loss() chunk.Loss {
	recorded := c.tokens[lossVolume]
	return chunk.Loss{
		Attachment: max(c.config.Loss.Attachment, recorded.Attachment),
		Volume:     max(c.config.Loss.Volume, chunk.VolumeID(recorded.Seq)),
	}
}

// recordLoss makes a new loss the first operation of a new primary. That primary is the only in-sync
// member, so it has no entries to inherit first.
func (c *Core) recordLoss() {
	token := lossToken(c.primary.loss)
	if token == c.tokens[lossVolume] || c.primary.inSync > 1 {
		return
	}
	c.orderOwn(chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: lossVolume}, Token: token})
}

// checkLoss returns an error if an accepted loss rules out a read or write of a volume. token is
// valid if the request comes from the volume's writer.
func checkLoss(loss chunk.Loss, volume chunk.VolumeID, token chunk.Token, writer bool) error {
	switch {
	case loss == chunk.Loss{}:
	case writer && token.Attachment < loss.Attachment:
		return chunk.ErrFenced
	case volume <= loss.Volume:
		return chunk.ErrDamaged
	}
	return nil
}

// predatesRecreation reports whether a member that is about to join the primary's stream has a replica from before the
// copyset was recreated empty. No volume can read that data any more.
func (c *Core) predatesRecreation() bool {
	return c.tail.last() > 0 && c.tokens[lossVolume].Seq != c.arrived[lossVolume].Seq
}
