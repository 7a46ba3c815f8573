package coordinator

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/fleet"
)

// firstConverted is the first directory format that a chunkserver reaches by rewriting its data.
const firstConverted = 7

// conversions lets one chunkserver at a time convert its directory, so that a failed conversion can
// cost at most one replica, and its I/O slows only one disk.
//
// A permit is part of the reply to a heartbeat, and the next heartbeat shows whether the conversion
// has started. So a new leader needs no record of earlier permits: it waits for a heartbeat from
// every chunkserver. A conversion that has started continues without a permit.
type conversions struct {
	permitted chunk.ChunkserverID // its next heartbeat is outstanding; 0 if none
}

// permit reports whether chunkserver id, whose heartbeat has just arrived, may start a conversion.
// format is the newest that all chunkservers support.
func (c *conversions) permit(id chunk.ChunkserverID, format int, sessions map[chunk.ChunkserverID]*fleet.Session, copysets []chunk.Copyset) bool {
	if c.permitted == id { // if it could not start, the others get their chance first
		c.permitted = 0
		return false
	}
	if format < firstConverted || sessions[id].Sign.Format >= format || sessions[c.permitted] != nil {
		return false
	}
	for _, s := range sessions {
		if s.Sign.Format == 0 || s.Sign.Converting {
			return false
		}
	}
	if !redundant(id, copysets) {
		return false
	}
	c.permitted = id
	return true
}

// usableFormat returns the newest format that a chunkserver may give its directory. common is the
// newest that all support, which is unknown while one is down. That is just when a new disk joins,
// and it needs the format of the others to keep the sharing of clones. A directory in a format
// proves that all chunkservers supported it.
func usableFormat(s *fleet.Session, common int, sessions map[chunk.ChunkserverID]*fleet.Session) int {
	for _, other := range sessions {
		common = max(common, min(other.Sign.Format, s.Said.Format))
	}
	return common
}

// redundant reports whether all copysets of a chunkserver have all their replicas in sync.
func redundant(id chunk.ChunkserverID, copysets []chunk.Copyset) bool {
	member := false
	for _, c := range copysets {
		if c.Member(id) == nil {
			continue
		}
		if member = true; len(fleet.InSync(c)) < max(len(c.Members), c.ReplicaCount()) {
			return false
		}
	}
	// After a metadata restore, it may hold replicas of copysets that have no members yet.
	return member || len(copysets) > 0 && !slices.ContainsFunc(copysets, func(c chunk.Copyset) bool { return len(c.Members) == 0 })
}
