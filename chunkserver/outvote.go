package chunkserver

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// In-sync replicas that differ return either version of a block, depending on the node that reads. No replica can tell
// which version is right, so the primary looks for a majority. One member is outvoted if all others agree on every chunk
// that differs, and can read those chunks. The leader then takes that member out, and its resync compares all digests.
//
// It must be the same member in all chunks, because a resync replaces everything that differs from the primary.

// minVoters is the number of in-sync members that a majority needs.
const minVoters = 3

var errNoMajority = errors.New("no two replicas agree on all chunks")

// outvote returns the member that is outvoted in some chunks, or 0 if they no longer differ. This member must be the
// primary of epoch.
func (c *copyset) outvote(ctx context.Context, epoch chunk.Epoch, refs []chunk.Ref) (outvoted chunk.ChunkserverID, err error) {
	voters := append(c.inSyncPeers(), c.server.id)
	if len(voters) < minVoters {
		return 0, errNoMajority
	}

	for _, ref := range refs {
		odd, err := c.voteOn(ctx, voters, ref)
		switch {
		case err != nil:
			return 0, fmt.Errorf("chunk %v: %w", ref, err)
		case outvoted == 0:
			outvoted = odd
		case odd != 0 && odd != outvoted:
			return 0, errNoMajority
		}
	}
	if outvoted == 0 {
		return 0, nil
	}

	// The history must have the dispute before the leader acts. Otherwise the resync would trust the member's content.
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	err = c.await(ctx, func(t replica.Ticket) replica.Event {
		return replica.Submit{Ticket: t, Epoch: epoch, Op: ancestry.Dispute(epoch)}
	})
	if err != nil {
		return 0, fmt.Errorf("record the difference: %w", err)
	}
	return outvoted, nil
}

// voteOn returns the member that is outvoted in one chunk, or 0 if all agree.
func (c *copyset) voteOn(ctx context.Context, voters []chunk.ChunkserverID, ref chunk.Ref) (odd chunk.ChunkserverID, err error) {
	var unreadable []chunk.ChunkserverID
	for _, id := range voters {
		readable, err := c.readableOn(ctx, id, ref)
		if err != nil {
			return 0, fmt.Errorf("verify it on chunkserver %d: %w", id, err)
		}
		if !readable {
			unreadable = append(unreadable, id)
		}
	}

	for range compareRetries { // a concurrent write can make the majority look divided
		if odd, err = c.oddMember(ctx, voters, ref); !errors.Is(err, errNoMajority) {
			break
		}
	}
	if err != nil || odd == 0 {
		return 0, err
	}
	for _, id := range unreadable {
		if id != odd {
			return 0, fmt.Errorf("chunkserver %d cannot read all its blocks", id)
		}
	}
	return odd, nil
}

// readableOn makes a member read a chunk from its drive, and reports whether all blocks are intact.
func (c *copyset) readableOn(ctx context.Context, id chunk.ChunkserverID, ref chunk.Ref) (readable bool, err error) {
	s := c.server
	if id == s.id {
		return s.checkChunk(ctx, ref)
	}
	err = s.callPeer(ctx, id, wire.KindCheckChunk, ref, &readable)
	return readable, err
}

// checkChunk reads a chunk from the drive, repairs what it can, and reports whether all blocks are intact.
func (s *Server) checkChunk(ctx context.Context, ref chunk.Ref) (readable bool, err error) {
	if _, err := s.store.CheckChunk(ctx, ref); err != nil {
		return false, err
	}
	gaps, err := s.store.ChunkGaps(ref)
	return len(gaps) == 0, err
}

// oddMember returns the only member whose digests of a chunk differ from those of all others, or 0 if all agree.
func (c *copyset) oddMember(ctx context.Context, voters []chunk.ChunkserverID, ref chunk.Ref) (chunk.ChunkserverID, error) {
	versions, err := c.versionsOf(ctx, voters, ref)
	if err != nil || allSame(versions) {
		return 0, err
	}
	for i, id := range voters {
		if allSame(slices.Concat(versions[:i], versions[i+1:])) {
			return id, nil
		}
	}
	return 0, errNoMajority
}

func allSame(versions []chunk.Survey) bool {
	return !slices.ContainsFunc(versions, func(v chunk.Survey) bool { return !sameDigests(v.Layers, versions[0].Layers) })
}

// versionsOf returns the survey of a chunk on each of some in-sync members.
func (c *copyset) versionsOf(ctx context.Context, members []chunk.ChunkserverID, ref chunk.Ref) (versions []chunk.Survey, err error) {
	s := c.server
	last, _ := s.end(c.id)
	req := wire.PeekLayers{Peek: wire.Peek{Copyset: c.id, Epoch: c.inSyncEpoch(), LSN: last}, Chunks: []chunk.Ref{ref}}
	for _, id := range members {
		var reply wire.PeekedLayers
		if id == s.id {
			reply, err = s.peekLayers(ctx, req)
		} else {
			err = s.callPeer(ctx, id, wire.KindPeekLayers, req, &reply)
		}
		if err != nil {
			return nil, err
		}
		if len(reply.Chunks) != 1 {
			return nil, fmt.Errorf("chunkserver %d listed %d chunks, want 1", id, len(reply.Chunks))
		}
		versions = append(versions, reply.Chunks[0])
	}
	return versions, nil
}
