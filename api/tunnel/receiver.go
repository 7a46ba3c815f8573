package tunnel

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

const (
	// pauseCheck is how often a receiver checks whether its caller has stopped reading.
	pauseCheck = time.Second
	// maxUnread bounds the input that a receiver accepts during such a pause, in bytes.
	maxUnread = 64 << 10
)

var errSilent = fmt.Errorf("the peer has sent nothing for %v", maxSilence)

// A receiver reads a connection, and aborts it if the peer falls silent.
//
// Only a read that waits can notice silence. But an NBD server stops reading while it cannot send its replies, which
// is just what a dead client causes. So the receiver reads on during its caller's pauses. It stops at maxUnread, because
// the silence of a peer that cannot send proves nothing.
type receiver struct {
	// These fields belong to the goroutine that has set busy.
	source  io.Reader
	socket  *socket     // below the TLS of source; may be nil
	silence *time.Timer // runs during a read of source

	mu     sync.Mutex
	idle   sync.Cond    // signaled when a read of source ends
	busy   bool         // a goroutine is reading source
	called bool         // Read was called since the last check for a pause
	unread bytes.Buffer // input that arrived while the caller was not reading
	err    error        // the failure of source; Read returns it after the buffered input
}

// newReceiver returns the receiver of conn. source reads conn, after the input that net/http has buffered.
func newReceiver(conn net.Conn, source io.Reader) *receiver {
	r := &receiver{source: source, socket: socketBelow(conn)}
	r.idle.L = &r.mu
	r.socket.startReadAhead()
	r.silence = time.AfterFunc(maxSilence, func() { Abort(conn) })
	r.silence.Stop()
	return r
}

func (r *receiver) Read(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.called = true
	for r.busy && r.unread.Len() == 0 {
		r.idle.Wait()
	}

	switch {
	case r.unread.Len() > 0:
		return r.unread.Read(p)
	case r.err != nil:
		return 0, r.err
	}
	return r.readSource(p)
}

// hasInput reports whether unread input is known to have arrived.
func (r *receiver) hasInput() bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.unread.Len() > 0 {
		return true
	}
	return !r.busy && r.socket.hasInput()
}

// watchPauses reads whenever the caller does not. It returns once ctx has ended and the connection is closed.
func (r *receiver) watchPauses(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pauseCheck):
			r.readDuringPause()
		}
	}
}

func (r *receiver) readDuringPause() {
	r.mu.Lock()
	defer r.mu.Unlock()

	paused := func() bool { return !r.called && !r.busy }
	for paused() && r.err == nil && r.unread.Len() < maxUnread {
		p := make([]byte, min(recordSize, maxUnread-r.unread.Len()))
		n, _ := r.readSource(p) // Read reports the error
		r.unread.Write(p[:n])
	}
	r.called = false
}

// readSource waits for input for up to maxSilence. The caller must hold r.mu, which is released during the wait.
func (r *receiver) readSource(p []byte) (int, error) {
	r.busy = true
	r.mu.Unlock()

	r.silence.Reset(maxSilence)
	n, err := r.source.Read(p)
	if expired := !r.silence.Stop(); expired {
		n, err = 0, errSilent
	}

	r.mu.Lock()
	r.busy, r.err = false, err
	r.idle.Broadcast()
	return n, err
}
