package tunnel

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

func dialerFor(t *testing.T, servers ...http.HandlerFunc) *Dialer {
	dial := func(ctx context.Context, _, address string) (net.Conn, error) { return memnet.Dial(ctx, address) }
	d := &Dialer{Log: slog.New(slog.DiscardHandler), HTTP: &http.Client{Transport: &http.Transport{DialContext: dial}}}
	for _, handler := range servers {
		l, server := memnet.Listen(), &http.Server{Handler: handler, ReadTimeout: time.Minute, WriteTimeout: time.Minute}
		go server.Serve(l)
		t.Cleanup(func() { server.Close() })
		d.Servers = append(d.Servers, "http://"+l.Addr().String())
	}
	return d
}

// accepting returns a server that selects no subprotocol.
func accepting(t *testing.T) (http.HandlerFunc, <-chan *conn) {
	accepted := make(chan *conn, 1)
	return func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("Sec-WebSocket-Protocol")
		c, err := Accept(w, r, new(counts))
		if err != nil {
			t.Error(err)
			return
		}
		t.Cleanup(func() { c.Close() })
		accepted <- c.(*conn)
	}, accepted
}

// bothWays runs a test in virtual time, once with the client as a and once with the server.
func bothWays(t *testing.T, test func(t *testing.T, a, b *conn)) {
	for first := range 2 {
		synctest.Test(t, func(t *testing.T) {
			handler, accepted := accepting(t)
			client, err := dialerFor(t, handler).Dial(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()

			ends := []*conn{client.(*conn), <-accepted}
			test(t, ends[first], ends[1-first])
		})
	}
}

func TestSmallBuffersShareAMessage(t *testing.T) {
	var all net.Buffers
	for i, size := range slices.Concat([]int{16, 4096, joinLimit + 1, 0}, slices.Repeat([]int{joinLimit}, 20)) {
		all = append(all, bytes.Repeat([]byte{byte(i)}, size))
	}
	want := slices.Concat(all...)

	bothWays(t, func(t *testing.T, a, b *conn) {
		go a.WriteBuffers(all)
		got := make([]byte, len(want))
		first, err := b.Read(got)
		if first != 16+4096 {
			t.Fatalf("the first message has %d bytes: %v", first, err)
		}
		if _, err := io.ReadFull(b, got[first:]); err != nil || !bytes.Equal(got, want) {
			t.Errorf("the stream differs: %v", err)
		}
	})
}

func TestIdleConnectionStaysOpen(t *testing.T) {
	bothWays(t, func(t *testing.T, a, b *conn) {
		go io.Copy(b, b)
		time.AfterFunc(time.Hour, func() { a.Write([]byte{1}) })
		if _, err := a.Read(make([]byte, 1)); err != nil {
			t.Error(err)
		}
	})
}

func TestBackpressureIsNoDeadPeer(t *testing.T) {
	sent := bytes.Repeat([]byte("1234567"), batchSize)
	bothWays(t, func(t *testing.T, a, b *conn) {
		go io.Copy(io.Discard, a)
		go a.WriteBuffers(net.Buffers{sent[:3], nil, sent[3:]})
		time.Sleep(time.Hour)

		got := make([]byte, len(sent))
		if _, err := io.ReadFull(b, got); err != nil || !bytes.Equal(got, sent) {
			t.Errorf("the data has not arrived intact: %v", err)
		}
	})
}

func TestDeadPeer(t *testing.T) {
	bothWays(t, func(t *testing.T, a, b *conn) {
		b.stop()
		written := make(chan error)
		go func() { written <- a.WriteBuffers(net.Buffers{make([]byte, batchSize)}) }()

		began := time.Now()
		if _, err := a.Read(make([]byte, 1)); !errors.Is(err, errSilent) {
			t.Errorf("the read ends with %v", err)
		}
		if err := <-written; err == nil || time.Since(began) != 15*time.Second {
			t.Errorf("the write ends after %v with %v", time.Since(began), err)
		}
	})
}

// An NBD server reads no further request while its replies are blocked.
func TestDeadPeerEndsWriteWithoutRead(t *testing.T) {
	bothWays(t, func(t *testing.T, a, b *conn) {
		b.stop()
		go b.Write([]byte("request"))
		defer time.AfterFunc(time.Minute, func() { a.Close() }).Stop()

		began := time.Now()
		_, err := a.Write(make([]byte, batchSize))
		if took := time.Since(began); err == nil || took > maxSilence+2*pauseCheck {
			t.Errorf("the write ends after %v with %v", took, err)
		}
	})
}

// A pause of the reader neither ends the connection, nor delays or reorders the input.
func TestReadsAfterPauses(t *testing.T) {
	bothWays(t, func(t *testing.T, a, b *conn) {
		for _, size := range []int{1, maxUnread / 2, 3 * maxUnread, 1} {
			sent := bytes.Repeat([]byte("1234567"), size)[:size]
			go a.Write(sent)
			time.Sleep(time.Minute + pingInterval/3)
			b.link.in.mu.Lock()
			if n := b.link.in.unread.Len(); n > maxUnread {
				t.Errorf("%d bytes are buffered", n)
			}
			b.link.in.mu.Unlock()

			began, got := time.Now(), make([]byte, size)
			if _, err := io.ReadFull(b, got); err != nil || !bytes.Equal(got, sent) {
				t.Fatalf("%d bytes have not arrived intact: %v", size, err)
			}
			if took := time.Since(began); took > 0 {
				t.Errorf("reading %d bytes took %v", size, took)
			}
		}
	})
}

func TestMessagesThatArriveTogetherShareATurn(t *testing.T) {
	bothWays(t, func(t *testing.T, a, b *conn) {
		t.Cleanup(turn.Isolate())
		const messages = 8
		a.link.expectFlush()
		for range messages - 1 {
			a.ws.Write(t.Context(), websocket.MessageBinary, []byte{1})
		}
		go a.Write([]byte{1})

		var turns atomic.Int32
		reply := &turn.Task{Do: func() { turns.Add(1) }}
		go func() {
			for in := turn.Reader(b); ; turn.Later(reply) {
				if _, err := in.Read(make([]byte, messages)); err != nil {
					return
				}
			}
		}()

		synctest.Wait()
		if n := turns.Load(); n != 1 {
			t.Errorf("the reader waits after %d turns, want 1", n)
		}
	})
}

// A client that only answers pings stays connected. Its text messages are no part of the stream.
func TestOrdinaryClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		handler, accepted := accepting(t)
		d := dialerFor(t, handler)
		ws, _, err := websocket.Dial(t.Context(), d.Servers[0], &websocket.DialOptions{HTTPClient: d.HTTP})
		if err != nil {
			t.Fatal(err)
		}
		defer ws.CloseNow()
		ws.CloseRead(t.Context())

		time.AfterFunc(time.Hour, func() {
			ws.Write(t.Context(), websocket.MessageBinary, []byte("data"))
			ws.Write(t.Context(), websocket.MessageText, []byte("text"))
		})
		if got, err := io.ReadAll(<-accepted); string(got) != "data" || err != errText {
			t.Errorf("got %q, %v", got, err)
		}
	})
}

func TestTruncatedFrameYieldsNoData(t *testing.T) {
	bothWays(t, func(t *testing.T, a, b *conn) {
		a.link.expectFlush()
		a.ws.Write(t.Context(), websocket.MessageBinary, make([]byte, 100))
		a.link.queue.Truncate(50)
		a.Close()

		if got, err := io.ReadAll(b); len(got) > 0 || !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("got %x, %v", got, err)
		}
	})
}

func TestUnreadPongsAreBounded(t *testing.T) {
	bothWays(t, func(t *testing.T, a, b *conn) {
		ping := append([]byte{0x89, 0x80 | 125}, make([]byte, 4+125)...) // masked with zeros
		go io.Copy(io.Discard, b)
		if _, err := a.Conn.Write(bytes.Repeat(ping, 20_000)); err != nil {
			t.Fatal(err)
		}

		synctest.Wait()
		if n := b.link.queue.Len(); n > 4*batchSize {
			t.Errorf("%d bytes are queued", n)
		}
	})
}

func TestDialSkipsUnavailableServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent := func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
		busy := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) }
		refusing := func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(http.StatusForbidden)
			fmt.Fprintf(w, `{"Detail": "%s with %s"}`, r.URL, r.Header.Get("Authorization"))
		}
		d := dialerFor(t, silent, busy, refusing, http.NotFound)
		d.Token, d.ReloadToken = "old", func() (string, error) { return "new", nil }

		for _, want := range []string{"/data/nbd with Bearer new", "must pass WebSockets"} {
			_, err := d.Dial(t.Context())
			if refusal, ok := errors.AsType[*Refusal](err); !ok || !strings.Contains(refusal.Detail, want) {
				t.Errorf("got %v, want a refusal with %q", err, want)
			}
		}
	})
}

func TestDialWaitsOutABalancersNotFound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		plain := dialerFor(t, http.NotFound)
		d, began := NewDialer(plain.HTTP, plain.Servers), time.Now()

		for time.Since(began) < time.Hour {
			if _, err := d.Dial(t.Context()); errors.As(err, new(*Refusal)) {
				break
			}
			time.Sleep(time.Second)
		}
		if took := time.Since(began); took != time.Minute {
			t.Errorf("the refusal comes after %v", took)
		}
	})
}
