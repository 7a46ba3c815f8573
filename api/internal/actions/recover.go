package actions

import (
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// maxUndo is the longest retention of a rollback's undo snapshot, in seconds.
const maxUndo = 366 * 24 * 3600

// recoverVolume selects the snapshot by File and Name, or else by Source and Destination.
func recoverVolume(p *params) operation {
	c := fsm.Recover{User: p.required("User"), Time: p.now, UUID: uuid.New()}
	if bySource(p) {
		c.Snapshot, c.Destination = p.uuid("Source"), p.required("Destination")
		p.required("Lazy")
		c.Lazy = p.flag("Lazy")
	} else {
		c.Path, c.Name = p.required("File"), p.required("Name")
	}

	file, destination := p.optional("File"), p.optional("Destination")
	switch {
	case file != "" && destination != "" && file != destination:
		p.fail("parameter Destination differs from File, but Recover rolls a volume back in place: to copy a snapshot to another path, use Clone")
	case p.has("Source"): // only two complete forms have a precedence
		p.required("Destination")
	}

	c.Undo = undoTime(p)
	return change(c, renderTaskUUID)
}

// undoTime returns the parameter Undo in microseconds, or nil if it is absent.
func undoTime(p *params) *uint64 {
	if !p.has("Undo") {
		return nil
	}
	return new(p.number("Undo", maxUndo, 0) * second)
}

func checkRecover(p *params) operation {
	user, file, name := p.required("User"), p.required("File"), p.required("Name")
	return query(func(s *fsm.State) (reply, error) { return &client.Reply{}, s.CheckRecover(user, file, name) })
}
