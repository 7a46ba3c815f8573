package actions

import (
	"context"
	"math"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/fsm"
)

// volumeSize reads the size of a volume from either Size or Bytes, and returns it in bytes.
func (p *params) volumeSize() uint64 {
	if !p.has("Bytes") {
		return p.gib("Size")
	}
	if p.optional("Size") != "" {
		p.fail("parameters Size and Bytes: give only one of them")
	}
	return p.number("Bytes", math.MaxUint64, 0)
}

// backupHold starts the owner of the hold that localsnap backup create places before it reads a snapshot.
const backupHold = "backup to "

// backingUp guards a request without AnySize, with which an older backup program starts to read the data
// at path. Such a program would truncate an exact size at the restore. It ignores the codes BadRequest,
// NotSupported and InvalidStatus here, so the refusal has another.
func backingUp(find func(*fsm.State) (path string, size uint64, err error), do operation) operation {
	return guarded(func(s *fsm.State) error {
		path, size, err := find(s)
		if err != nil || !fsm.IsExactSize(size) {
			return nil // the command reports the error
		}
		return apierror.New(client.InvalidArgument, "%s has %d bytes, and this backup program handles only whole GiB: upgrade the program", path, size)
	}, do)
}

// guarded returns an operation that executes do only if check accepts the state.
func guarded(check func(*fsm.State) error, do operation) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		if err := m.Read(ctx, check); err != nil {
			return nil, err
		}
		return do(ctx, m)
	}
}
