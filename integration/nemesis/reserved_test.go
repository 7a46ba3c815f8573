package nemesis

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

const reservedVolume = "/reserved"

func TestDiskOutlivesGateways(t *testing.T) {
	needLong(t) // a few rounds are part of TestSomethingFails
	outliveGateways(startFleet(t, layout{chunkservers: 3, gateways: 2}), 50)
}

// outliveGateways writes to a disk with a reserved volume while its gateway is killed at every
// stage, paused and restarted, and while the disk abandons busy connections and reconnects
// through either of two gateways. The disk must see no error, no acknowledged write may be
// lost, and no old write may land after a newer one.
func outliveGateways(f *fleet, rounds int) {
	f.t.Helper()
	f.createVolume(reservedVolume)
	var at atomic.Int32 // the gateway that the disk uses
	d := f.reserved(reservedVolume, func() *process { return f.gateways[at.Load()] })
	w := startWriter(f.t, d, newLedger(), 32)
	w.goOn()
	rng := rand.New(rand.NewPCG(*seed, 0))
	for i := range rounds {
		g := f.gateways[at.Load()]
		fault := i % 3
		if *long {
			fault = rng.IntN(5)
		}
		switch fault {
		case 0: // later in each round, to hit every stage of startup
			g.kill()
			g.start()
			time.Sleep(time.Duration(i) * 300 * time.Millisecond / time.Duration(rounds))
			g.kill()
			g.start()
		case 1: // requests that the other gateway has not read yet must not land later
			at.Store(1 - at.Load())
			d.cut()
		case 2:
			g.restart()
		case 3: // nor must the requests that it has in flight
			g.signal(syscall.SIGSTOP)
			at.Store(1 - at.Load())
			d.cut()
			w.goOnFor(100)
			g.signal(syscall.SIGCONT)
		case 4: // until it loses the volume, which the disk must not notice
			g.signal(syscall.SIGSTOP)
			polltest.AwaitWithin(f.t, patient, "the gateway to lose its attachment", func() bool {
				open, err := f.api.ListAttachments(f.t.Context(), client.ListAttachmentsRequest{})
				return err == nil && len(open.Attachments) == 0
			})
			g.signal(syscall.SIGCONT)
		}
		w.goOnFor(int64(rng.IntN(500)))
	}
	w.goOn()
	w.stop()
	w.checkAll()
	f.allRun()
	f.verify()
}

// reserved reserves a volume and opens it as a disk. Until the test ends, the disk reconnects
// through the gateway that by returns.
func (f *fleet) reserved(file string, by func() *process) *disk {
	f.t.Helper()
	ctx, cancel := context.WithCancel(f.t.Context())
	r, err := f.api.CreateReservation(ctx, client.CreateReservationRequest{User: user, File: file, Machine: "m", Device: "d"})
	must(f.t, err)
	var size uint64
	next := func() (conn net.Conn, replies io.Reader, err error) {
		for ctx.Err() == nil {
			conn, replies, size, err = connect(socket(by()), r.Export())
			if err == nil {
				return conn, replies, nil
			}
			if errors.Is(err, errRefused) {
				f.t.Errorf("the disk was rejected: %v", err)
				return nil, nil, err
			}
			time.Sleep(time.Millisecond)
		}
		return nil, nil, ctx.Err()
	}
	conn, replies, err := next()
	must(f.t, err)
	d := newDisk(conn, replies, size, next)
	f.t.Cleanup(func() { cancel(); d.close() })
	return d
}
