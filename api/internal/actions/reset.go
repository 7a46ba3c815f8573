package actions

import (
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

func resetClone(p *params) operation {
	c := fsm.ResetClone{User: p.required("User"), Time: p.now, Path: p.required("File"), UUID: uuid.New(), Newest: p.flag("Newest")}
	id := p.required("ID")
	c.Volume = p.volumeNumber(id)

	if to := p.filled("To"); to != "" {
		c.Snapshot, c.To = p.resetSource(to)
		if c.Newest {
			p.fail("parameters To and Newest exclude each other: give one of them")
		}
	}

	return matchingID(c.User, c.Path, id, change(c, func(t fsm.Task) reply {
		return &client.CloneReply{UUID: t.UUID.String(), ID: measure.FileID(fsm.Volume{ID: t.Volume, Time: t.Time})}
	}))
}

// resetSource parses to, the value of the parameter To. That is either the UUID of a snapshot or PATH@NAME.
func (p *params) resetSource(to string) (uuid.UUID, fsm.NamedSnapshot) {
	if id, isUUID := parseUUID(to); isUUID {
		return id, fsm.NamedSnapshot{}
	}

	path, name := chunk.SplitSnapshot(to)
	if name == "" {
		p.fail("parameter To: %.64q is neither PATH@NAME nor the UUID of a snapshot", to)
	}
	return uuid.Nil, fsm.NamedSnapshot{Path: path, Name: name}
}
