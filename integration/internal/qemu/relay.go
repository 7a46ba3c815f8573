package qemu

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"
)

// HoldMigration returns the URI of a relay to the Unix socket of a target. The relay reads nothing until
// release is called, so a migration through it stays active with the guest running on the source. A limit
// on the bandwidth does not ensure that: QEMU 10 sends a small guest within a second at any limit.
func HoldMigration(t *testing.T, socket string) (uri string, release func()) {
	t.Helper()
	listener, err := net.Listen("unix", socket+"r")
	if err != nil {
		t.Fatal(err)
	}
	released := make(chan struct{})
	release = sync.OnceFunc(func() { close(released) })
	var relay sync.WaitGroup
	relay.Go(func() { // the source reports any error as a failed migration
		source, err := listener.Accept()
		if err != nil {
			return
		}
		defer source.Close()
		target, err := net.Dial("unix", socket)
		if err != nil {
			return
		}
		defer target.Close()
		stop := context.AfterFunc(t.Context(), func() { source.Close() })
		defer stop()
		select {
		case <-released:
			_, _ = io.Copy(target, source)
		case <-t.Context().Done():
		}
	})
	t.Cleanup(func() {
		listener.Close()
		relay.Wait()
	})
	return "unix:" + listener.Addr().String(), release
}
