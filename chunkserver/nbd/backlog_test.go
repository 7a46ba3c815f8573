package nbd

import (
	"context"
	"crypto/tls"
	"log/slog"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
)

// gated is an Exports whose device pauses each request until the test admits it, and reports the delays of its writes.
type gated struct {
	*shelf
	paused, admit chan struct{}
	delays        chan time.Duration
}

type gatedDevice struct {
	Device
	gate gated
}

func (g gated) Open(ctx context.Context, name string) (Device, error) {
	d, err := g.shelf.Open(ctx, name)
	return gatedDevice{d, g}, err
}

func (d gatedDevice) Pace(context.Context, int64) error {
	d.gate.paused <- struct{}{}
	<-d.gate.admit
	return nil
}

func (d gatedDevice) WriteAt(ctx context.Context, _ []byte, _ int64) error {
	d.gate.delays <- latency.DelayOf(ctx)
	return nil
}

func openPlain(t *testing.T, exports Exports) *client {
	address, _ := serve(t, &Server{Exports: exports})
	return open(t, address, "disk", false)
}

func openSecured(t *testing.T, exports Exports) *client {
	address, user, _ := secured(t, exports)
	id, err := identity.Open(user, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	c := greet(t, "tcp", address, modern)
	c.want(optStartTLS, nil, repAck)
	c.conn = tls.Client(c.conn, id.Reach("127.0.0.1", identity.Gateway))
	c.in.Reset(c.conn)
	c.option(optGo, goData("disk"))
	c.optionReplies(optGo)
	return c
}

// The delay of a request includes its time in the socket, behind the requests that the limit holds.
func TestDelayIncludesTheQueue(t *testing.T) {
	t.Parallel()
	for name, connect := range map[string]func(*testing.T, Exports) *client{"plain": openPlain, "TLS": openSecured} {
		t.Run(name, func(t *testing.T) {
			const requests, depth, pause = 24, 8, 2 * time.Millisecond
			disks := newShelf(t, map[string]*memory{"disk": newMemory(1 << 20)})
			gate := gated{disks, make(chan struct{}), make(chan struct{}), make(chan time.Duration)}
			c := connect(t, gate)

			var earliest []time.Time // for each request, a time before the pause in which it was sent
			previous := time.Now()
			send := func() {
				earliest = append(earliest, previous)
				c.write(append(requestHeader(0, cmdWrite, uint64(len(earliest)), 0, 512), random(512)...))
			}
			send()
			for n := range requests {
				<-gate.paused
				for len(earliest) < min(n+depth, requests) {
					send()
				}
				time.Sleep(pause)
				previous = time.Now()
				gate.admit <- struct{}{}

				delay := <-gate.delays
				least, most := time.Duration(min(n, depth)/2+1)*pause, time.Since(earliest[n])
				if delay < least || delay > most {
					t.Errorf("request %d has the delay %v, want %v to %v", n, delay, least, most)
				}
			}
		})
	}
}
