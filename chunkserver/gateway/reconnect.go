package gateway

import (
	"fmt"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire"
)

// The cluster ends the attachments of a gateway that is stalled or partitioned for too long. A
// client that reconnects assumes that the volume is unchanged, and writes back its caches. So the
// gateway remembers such a client for as long as it may reconnect (QEMU's reconnect-delay).
// During that time, the client's name for the volume opens the same, unchanged volume or fails.
// Other clients, and later opens, are not affected.
//
// # Limits
//
//   - An idle client notices the loss only with its next request. If that comes after the
//     reconnect time, the gateway has forgotten the client.
//   - A restarted gateway does not know the clients of its previous run.

// clientKey identifies a reconnecting client and the name that it opens.
type clientKey struct {
	client string // see Client.Name
	name   name
}

// machineKey is the key under which a dead machine loses a volume. Its successor may have the same certificate.
func (d *Device) machineKey() clientKey {
	return clientKey{"machine " + d.machine.String(), d.key.name}
}

// loss records the volume that a client has lost.
type loss struct {
	what  object
	line  uint64 // see wire.Open
	until time.Time
}

// recordLosses records the clients that have lost a volume since the last call. It must run before
// anything that a client can do after noticing the loss. mu must be held.
func (g *Gateway) recordLosses() {
	now := time.Now()
	for c, l := range g.lost {
		if now.After(l.until) {
			delete(g.lost, c)
		}
	}
	for what, a := range g.open {
		if a.busy != nil || a.volume.Life().Err() == nil {
			continue
		}
		for d := range a.devices {
			g.lost[d.key] = loss{what, a.volume.Line(), now.Add(g.reconnect)}
		}
		delete(g.open, what)
	}
}

// recordLoss records that the gateway is taking a volume from a client whose machine no longer answers. That machine may
// only be cut off, and reconnect after another one has written.
func (g *Gateway) recordLoss(d *Device) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.lost[d.machineKey()] = loss{d.what, d.Line(), time.Now().Add(g.reconnect)}
}

// lossOf returns a client's recorded loss, or nil. mu must be held.
func (g *Gateway) lossOf(d *Device) *loss {
	g.recordLosses()
	for _, key := range []clientKey{d.machineKey(), d.key} {
		if l, ok := g.lost[key]; ok {
			return &l
		}
	}
	return nil
}

// refuse explains why a client cannot reopen a lost volume.
func (l *loss) refuse(why error) error {
	return fmt.Errorf("%w; this client may have stale cached data, so it must wait %v to reopen it", why, time.Until(l.until).Round(time.Second))
}

// checkReopen returns an error if a client with this loss must not open what its name now resolves to.
// a is that object's current attachment on this gateway, or nil.
func (l *loss) checkReopen(what object, a *attachment) error {
	switch {
	case l == nil:
		return nil
	case l.what != what:
		return l.refuse(fmt.Errorf("%w: its name now refers to another volume", wire.ErrChanged))
	case a != nil && a.busy == nil && a.volume.Line() != l.line && what.snapshot == "": // snapshots never change
		return l.refuse(fmt.Errorf("%w: another client has opened it", wire.ErrChanged))
	}
	return nil
}
