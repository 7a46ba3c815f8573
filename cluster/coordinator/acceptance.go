package coordinator

import (
	"cmp"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// fsm/acceptance.go explains why a restore of the metadata waits for its acceptance. Node.Apply refuses the commands that
// must wait. That is too late for work that changes the drives before its command, so the leader checks first: in perform
// for the duties, in do for the users' commands, and in beginPurging for the purges that a full drive requests.

// checkAccepted returns fsm.ErrUnaccepted while a restore waits for its acceptance.
func (t *term) checkAccepted() error {
	if t.accepted.Load() {
		return nil
	}
	return t.node.Peek(func(s *fsm.State) error {
		if s.Unaccepted() {
			return fsm.ErrUnaccepted
		}
		t.accepted.Store(true)
		return nil
	})
}

// checkAcceptedFor is checkAccepted for a command, which may be harmless.
func (t *term) checkAcceptedFor(command fsm.Command) error {
	if t.checkAccepted() == nil {
		return nil
	}
	return t.node.Peek(func(s *fsm.State) error { return s.CheckAccepted(command) })
}

// deferUnknownDisk returns the error of a gateway's request. A disk ends permanently if it has no reservation, but another
// source may have that reservation. So an unknown disk waits for the acceptance instead. No source has the nil UUID,
// with which clients check that a gateway responds.
func (t *term) deferUnknownDisk(req wire.Open, err error) error {
	id := cmp.Or(req.Reservation, req.Key)
	isDisk := id != "" && id != uuid.Nil.String()
	if isDisk && refused(err, fsm.NotExist) {
		return cmp.Or(t.checkAccepted(), err)
	}
	return err
}
