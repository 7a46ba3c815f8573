package role

import (
	"errors"
	"log/slog"
	"os/exec"
	"testing"
	"time"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A child that another goroutine is starting keeps a closed listener open for a moment. A role that
// starts again must not take that for another program.
func TestListenWhileChildrenStart(t *testing.T) {
	tier.Full(t)
	at := address.Loopback(freePorts(t))
	done := make(chan struct{})
	t.Cleanup(func() { <-done })
	go func() {
		defer close(done)
		for range 100 {
			if err := exec.Command("true").Run(); err != nil {
				t.Error(err)
				return
			}
		}
	}()
	for {
		l, err := listen(at)
		if err != nil {
			t.Fatal(err)
		}
		l.Close()
		select {
		case <-done:
			return
		default:
		}
	}
}

// A chunkserver that has waited for its predecessor's port also gets the local socket.
func TestListenForPeersAfterPredecessor(t *testing.T) {
	tier.Full(t)
	at, log := address.Loopback(freePorts(t)), slog.New(slog.DiscardHandler)
	predecessor, err := sockets{}.listenForPeers(at, false, nil, log)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := (sockets{}).listenForPeers(at, false, nil, log); !errors.As(err, new(*InUseError)) {
		t.Fatalf("while the predecessor runs: %v", err)
	}
	time.AfterFunc(releaseWait/20, func() { hangUp(predecessor...) })
	listeners, err := sockets{}.listenForPeers(at, false, nil, log)
	defer hangUp(listeners...)
	if err != nil || len(listeners) != 2 {
		t.Errorf("%d listeners, want the socket and the port: %v", len(listeners), err)
	}
}
