package wire

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// nearPair connects a client to a server whose handler it can hand reads over to.
func nearPair(t *testing.T, h Handler) (client, server *Conn) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &Server{Accept: func(*Conn, Hello) (Handler, error) { return h, nil }, Log: slog.New(slog.DiscardHandler)}
	var serving sync.WaitGroup
	serving.Go(func() { s.Serve(t.Context(), ln) })
	t.Cleanup(serving.Wait)
	if client, err = Dial(t.Context(), DialTCP, ln.Addr().String(), Hello{Role: RoleGateway, Session: "s"}, RejectAll{}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	client.Shortcut(s, "s")
	return client, client.twin
}

// way answers which way a request has come.
func way(r *Request) {
	text := "socket"
	if r.caller != nil {
		text = "shortcut"
	}
	r.ReplyLater(append(buffer.Take(0), text...))
}

func TestOnlyReadsTakeTheShortcut(t *testing.T) {
	t.Parallel()
	client, _ := nearPair(t, handle(func(r *Request) {
		if string(r.Payload) == "refuse" {
			r.Refuse(chunk.ErrNotReady)
			return
		}
		turn.Later(&turn.Task{Do: func() { way(r) }})
	}))
	for _, test := range []struct {
		kind Kind
		want string
	}{{KindRead, "shortcut"}, {KindSubmit, "socket"}} {
		if got, err := client.Try(t.Context(), 20*time.Second, test.kind, nil, nil); string(got) != test.want || err != nil {
			t.Errorf("a request of kind %d is answered %q, %v", test.kind, got, err)
		}
	}
	if _, err := client.Call(t.Context(), KindRead, []byte("refuse"), nil); !errors.Is(err, chunk.ErrNotReady) {
		t.Errorf("a refusal comes as %v", err)
	}
}

// No caller waits for a handler that is busy, nor for room among the requests: such reads are sent.
func TestShortcutKeepsNobodyWaiting(t *testing.T) {
	t.Parallel()
	stuck, goOn, held := make(chan struct{}), make(chan struct{}), make(chan *Request, maxPending)
	client, _ := nearPair(t, handle(func(r *Request) {
		switch {
		case r.Kind == KindSubmit:
			close(stuck)
			<-goOn
			r.Reply(nil, nil)
		case len(r.Payload) > 0:
			held <- r
		default:
			way(r)
		}
	}))
	ignore, ways := func([]byte, error) {}, make(chan string, 1)
	sent := func(when string, relieve func()) {
		client.Start(KindRead, nil, nil, func(got []byte, _ error) { ways <- string(got) })
		relieve()
		if got := <-ways; got != "socket" {
			t.Errorf("%s a read came by %q", when, got)
		}
	}
	client.Start(KindSubmit, nil, nil, ignore)
	<-stuck
	sent("beside a busy handler", func() { close(goOn) })
	for range maxPending {
		client.Start(KindRead, []byte("hold"), nil, ignore)
	}
	polltest.Await(t, "all are held", func() bool { return len(held) == maxPending })
	sent("beside too many others", func() { (<-held).Reply(nil, nil) })
}

// A read that was handed over is given up like any other, and its late answer is harmless.
func TestShortcutIsGivenUp(t *testing.T) {
	t.Parallel()
	held := make(chan *Request, 2)
	client, server := nearPair(t, handle(func(r *Request) { held <- r }))
	ended := make(chan error, 2)
	done := func(_ []byte, err error) { ended <- err }
	client.StartLater(t.Context(), time.Millisecond, KindRead, nil, nil, done)
	if err := <-ended; !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("without an answer: %v", err)
	}
	client.StartLater(t.Context(), time.Hour, KindRead, nil, nil, done)
	server.Close()
	if err := <-ended; !errors.Is(err, ErrUnavailable) {
		t.Errorf("without a connection: %v", err)
	}
	way(<-held)
	way(<-held)
	turn.End()
	if len(ended) > 0 {
		t.Error("a call has ended twice")
	}
}

// lastCall is a Handler that notices a request beside another one, or behind its end.
type lastCall struct {
	t            *testing.T
	busy, closed atomic.Bool
	handled      atomic.Int32
}

func (h *lastCall) Handle(r *Request) {
	if h.busy.Swap(true) || h.closed.Load() {
		h.t.Error("a request is handled beside another one, or behind the end")
	}
	way(r)
	h.handled.Add(1)
	h.busy.Store(false)
}

func (h *lastCall) Closed(*Conn, error) {
	h.closed.Store(true)
	if h.busy.Load() {
		h.t.Error("the end comes while a request is handled")
	}
}

func TestShortcutEndsWithItsConnection(t *testing.T) {
	t.Parallel()
	for range 20 {
		h := &lastCall{t: t}
		client, server := nearPair(t, h)
		var callers sync.WaitGroup
		for range 4 {
			callers.Go(func() {
				for client.Err() == nil {
					client.Call(t.Context(), KindRead, nil, nil)
				}
			})
		}
		polltest.Await(t, "reads are handled", func() bool { return h.handled.Load() > 100 })
		server.Close()
		callers.Wait()
	}
}
