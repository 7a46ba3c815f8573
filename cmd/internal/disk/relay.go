package disk

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/nbdrelay"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/readahead"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/supervisor"
	"github.com/localsnap/localsnap/internal/sleep"
)

// relayPeriod is how often a relay reads its disk's record and, while it has no connection, checks the reservation.
const relayPeriod = 2 * time.Second

var (
	errNewRemote = errors.New("the disk has new servers or credentials, so the relay restarts")
	errDiskGone  = errors.New("the disk no longer needs its relay")
)

// Relay is the main function of the command "relay" of Machine.Program. It serves the named remote disk until that
// is detached or loses its reservation, or until ctx ends. connect returns a client for the disk's cluster.
func (m *Machine) Relay(ctx context.Context, name string, connect func(Remote) (*client.Client, error)) error {
	d, err := m.read(name)
	if errors.Is(err, ErrNotAttached) {
		return nil
	}
	if err != nil {
		return err
	}
	if d.Remote == nil {
		return fmt.Errorf("%s uses a gateway, and needs no relay", d.Volume)
	}

	if !d.relayID().IsWorker() {
		return d.relayID().Supervise(ctx, m.log())
	}
	listener, err := supervisor.BecomeWorker()
	if err != nil {
		return err
	}
	r := &relay{m.newUplink(d, connect)}
	return r.run(ctx, listener)
}

// A relay is the state of the process that passes a remote disk's connections to its cluster.
type relay struct{ *uplink }

func (r *relay) run(ctx context.Context, listener net.Listener) error {
	var following sync.WaitGroup
	defer following.Wait()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	following.Go(func() { end(r.followDisk(ctx)) })
	following.Go(func() { r.renewCopy(ctx) })

	numbers := &connectionNumbers{path: filepath.Join(r.machine.dirOf(r.disk.Name), numbersFile)}
	connections := nbdrelay.Relay{Dial: r.Dial, Number: numbers.next, Opened: r.disk.relayID().ShowConnected, Log: r.machine.log()}
	if r.disk.Cacheable {
		connections.CacheSize = readahead.Memory()
	}
	if err := connections.Serve(ctx, listener); err != nil {
		return err
	}
	if cause := context.Cause(ctx); !errors.Is(cause, errDiskGone) {
		return cause
	}
	return nil
}

// isCacheable reports whether the relay may read ahead for a reservation of a volume.
//
// No other disk may be able to change the content, because the relay would not learn of a pairing. The volume must
// also have no stripes. A fetch could otherwise wait for a lost drive that no read needs, and a server disconnects the
// whole disk for such a wait.
func isCacheable(r client.Reservation, volume client.FileInfo) bool {
	isSnapshot := r.Name != ""
	isOnlyWriter := r.Exclusive && !r.Readonly
	isStriped := volume.StripeCount > 1
	return (isSnapshot || isOnlyWriter) && !isStriped
}

// followDisk returns when this process should stop serving the disk.
func (r *relay) followDisk(ctx context.Context) error {
	for sleep.For(ctx, relayPeriod) == nil {
		d, err := r.machine.read(r.disk.Name)
		switch {
		case errors.Is(err, ErrNotAttached):
			return errDiskGone
		case err != nil: // an unreadable record is no reason to stop the disk
		case d.ID != r.disk.ID || d.Remote == nil:
			return errDiskGone
		case *d.Remote != *r.disk.Remote:
			return errNewRemote
		case !d.relayID().Connected() && r.endIfReplaced(ctx, d):
			return errDiskGone
		default:
			r.reloadToken()
		}
	}
	return nil
}

// endIfReplaced disconnects the device of a disk that has lost its reservation, and reports whether it has done so.
// The watcher cannot, because it may have no access to the disk's cluster.
func (r *relay) endIfReplaced(ctx context.Context, d Disk) bool {
	m, err := r.connectedMachine()
	if err != nil {
		return false
	}

	err = m.failIfReplaced(ctx, d, nil)
	if !errors.Is(err, ErrReplaced) {
		return false
	}
	m.log().Error("disk disconnected permanently", "err", err)
	return true
}
