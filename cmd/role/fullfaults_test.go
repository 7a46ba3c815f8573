package role

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

// This file has the steps of TestFullDrives that involve the gateway.

// A tripwire runs an action right after a gateway has sent data to a chunkserver, so that the outcome of a request
// is unknown.
type tripwire struct {
	mu     sync.Mutex
	left   int // sends until the action
	action func(net.Conn)
}

// set makes the nth send from now run the action. A nil action cancels the previous one.
func (w *tripwire) set(n int, action func(net.Conn)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.left, w.action = n, action
}

type trippingConn struct {
	net.Conn
	wire *tripwire
}

func (c trippingConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	w := c.wire
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(p) >= chunk.BlockSize && w.action != nil {
		if w.left--; w.left == 0 {
			w.action(c.Conn)
		}
	}
	return n, err
}

func closeConn(conn net.Conn) { conn.Close() }

// connect starts a gateway whose connections to chunkservers pass the tripwire.
func (s *fillStory) connect(name string) *volume.Session {
	controls := address.Controls(s.addresses)
	return connectGateway(s.t, controls, name, func(ctx context.Context, to string) (net.Conn, error) {
		conn, err := memnet.Dial(ctx, to)
		if err != nil || slices.Contains(controls, to) {
			return conn, err
		}
		return trippingConn{conn, &s.tripwire}, nil
	})
}

// breakConnection breaks a connection during some writes.
func (s *fillStory) breakConnection() {
	s.tripwire.set(1+s.rng.IntN(4), closeConn)
	pick(s.rng, []func(){s.writeSome, s.overwrite})()
	s.tripwire.set(0, nil)
}

// crashWriters kills the gateway during some writes. It starts again, or another one takes its volumes over.
func (s *fillStory) crashWriters() {
	var killing sync.WaitGroup
	s.crashing = true
	s.tripwire.set(1+s.rng.IntN(4), func(net.Conn) { killing.Go(s.session.Close) })
	s.overwrite()
	s.tripwire.set(0, nil)
	killing.Wait()
	s.crashing = false
	s.replaceGateway(fmt.Sprint("gateway", s.rng.IntN(2)))
}

// replaceGateway kills the gateway, and attaches its volumes to a new one.
func (s *fillStory) replaceGateway(name string) {
	s.session.Close()
	s.session = s.connect(name)
	for path, m := range s.volumes {
		if m.writer == nil {
			continue
		}
		s.await(path+" to lose its dead writer", func() bool {
			var err error
			m.writer, err = s.session.Attach(s.ctx, wire.Open{Path: path})
			if !errors.Is(err, wire.ErrOccupied) {
				s.must(err, "attach %s", path)
			}
			return err == nil
		})
	}
}

// trimEmpty trims 64 GiB that were never written. If that were stored, it would take 16 MiB of each index.
func (s *fillStory) trimEmpty() {
	const gib, trimmed = 1 << 30, 64
	s.discard(emptyVolume, s.rng.Uint64N(emptyGiB-trimmed)*gib, trimmed*gib)
	for i, d := range s.drives {
		if pages := len(d.Unshared()["index"]); pages*chunk.BlockSize > 4*mib {
			s.t.Fatalf("the index of drive %d has %d pages", i, pages)
		}
	}
}
