package nbdrelay

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/tunnel"
	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

// mirrors are exports that contain their own name.
type mirrors struct{ nbd.Exports }

func (mirrors) Stat(context.Context, string) (nbd.Info, error) { return mirror{}.Info(), nil }

func (mirrors) Open(_ context.Context, name string) (nbd.Device, error) {
	if strings.HasPrefix(name, "missing") {
		return nil, nbd.ErrUnknownExport
	}
	return mirror{name: name}, nil
}

type mirror struct {
	nbd.Device
	name string
}

const mirrorSize = 4 * bufferSize

func (mirror) Info() nbd.Info        { return nbd.Info{Size: mirrorSize} }
func (mirror) Life() context.Context { return context.Background() }
func (mirror) Close(bool) error      { return nil }

func (m mirror) Read(_ context.Context, _, n int64) ([]byte, error) {
	data := buffer.Take(int(n))
	clear(data)
	copy(data, m.name)
	return data, nil
}

// A rig is a relay in front of a server.
type rig struct {
	t          *testing.T
	client     nbd.Client
	stopServer func()
	open       atomic.Int64 // connections, according to Relay.Opened
}

type dialer struct{ net.Listener }

func (d dialer) Dial(ctx context.Context) (net.Conn, error) {
	return memnet.Dial(ctx, d.Addr().String())
}

// startRig runs a rig of mirrors until the test ends. beforeDial can delay or fail each dial of the relay.
func startRig(t *testing.T, beforeDial func(attempt int64) error) *rig {
	return startRelay(t, nbd.Server{Exports: mirrors{}}, 0, beforeDial)
}

func startRelay(t *testing.T, server nbd.Server, cacheSize int64, beforeDial func(attempt int64) error) *rig {
	front, back := memnet.Listen(), memnet.Listen()
	serving, stop := context.WithCancel(t.Context())
	r := &rig{t: t, client: nbd.Client{Dialer: dialer{front}}, stopServer: stop}

	var attempts atomic.Int64
	var numbers atomic.Uint64
	relay := Relay{
		Dial: func(ctx context.Context) (net.Conn, error) {
			if err := beforeDial(attempts.Add(1)); err != nil {
				return nil, err
			}
			return dialer{back}.Dial(ctx)
		},
		Number: func() (uint64, error) { return numbers.Add(1), nil },
		Opened: func() func() {
			r.open.Add(1)
			return func() { r.open.Add(-1) }
		},
		CacheSize: cacheSize,
		Log:       slog.New(slog.DiscardHandler),
	}
	server.Log = relay.Log

	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { server.Serve(serving, back) })
	running.Go(func() { relay.Serve(t.Context(), front) })
	return r
}

func (r *rig) connect() *nbd.Remote {
	r.t.Helper()
	remote, err := r.client.Open(r.t.Context(), "disk")
	if err != nil {
		r.t.Fatal(err)
	}
	return remote
}

// expect checks that remote is the only open connection, and that the server knows it by a name.
func (r *rig) expect(remote *nbd.Remote, name string) {
	r.t.Helper()
	synctest.Wait()
	data, err := remote.Read(r.t.Context(), 0, mirrorSize)
	if got := string(bytes.TrimRight(data, "\x00")); got != name || r.open.Load() != 1 {
		r.t.Errorf("read %q, %v, with %d open connections; want only %q", got, err, r.open.Load(), name)
	}
}

func TestOnlyAnOpenedExportEndsTheOldConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startRig(t, func(int64) error { return nil })
		old := r.connect()
		if info, err := r.client.Stat(t.Context(), "disk"); info.Size != mirrorSize {
			t.Errorf("Stat returned %v, %v", info, err)
		}
		if _, err := r.client.Open(t.Context(), "missing"); !errors.Is(err, nbd.ErrUnknownExport) {
			t.Errorf("opening a missing export: %v", err)
		}
		time.Sleep(2 * negotiationTimeout)
		r.expect(old, "disk//connection=1")

		newer := r.connect()
		r.expect(newer, "disk//connection=4")
		<-old.Life().Done()

		r.stopServer()
		<-newer.Life().Done()
		if r.open.Load() != 0 {
			t.Error("the client has seen the hangup before the relay's owner")
		}
	})
}

func TestOvertakenConnectionNeverOpens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startRig(t, func(attempt int64) error {
			if attempt == 1 {
				time.Sleep(time.Second)
			}
			return nil
		})
		var slow sync.WaitGroup
		slow.Go(func() {
			if _, err := r.client.Open(t.Context(), "disk"); !errors.Is(err, nbd.ErrShutdown) {
				t.Errorf("opening the lower number: %v", err)
			}
		})
		synctest.Wait()

		newer := r.connect()
		slow.Wait()
		r.expect(newer, "disk//connection=2")
	})
}

func TestOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		end := time.Now().Add(dialPatience * 3 / 2)
		r := startRig(t, func(int64) error {
			if time.Now().Before(end) {
				return errors.New("no route")
			}
			return nil
		})

		_, err := r.client.Open(t.Context(), "disk")
		if !errors.Is(err, nbd.ErrShutdown) || !strings.Contains(err.Error(), "no route") {
			t.Errorf("during the outage: %v", err)
		}
		r.expect(r.connect(), "disk//connection=2")
	})
}

func TestRefusalIsNotRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startRig(t, func(attempt int64) error {
			if attempt > 1 {
				t.Error("the relay has dialed again")
			}
			return &tunnel.Refusal{Detail: "revoked"}
		})

		_, err := r.client.Open(t.Context(), "disk")
		if errors.Is(err, nbd.ErrShutdown) || !strings.Contains(err.Error(), "revoked") {
			t.Errorf("got %v, want the refusal", err)
		}
	})
}

func TestMalformedOptions(t *testing.T) {
	for _, data := range []string{"", "\x00\x00\x00\x02a", "\xff\xff\xff\xffa"} {
		if err := passOption(io.Discard, option{optGo, []byte(data)}, 1); !errors.Is(err, errProtocol) {
			t.Errorf("%q: %v", data, err)
		}
	}
	if _, err := readOption(strings.NewReader("IHAVEOPT\x00\x00\x00\x07\xff\xff\xff\xff")); !errors.Is(err, errProtocol) {
		t.Errorf("an option of 4 GiB: %v", err)
	}
}

func TestSessionLogsOnlyMalformedMessages(t *testing.T) {
	strayReply := string(reply{cookie: 7}.appendTo(nil))
	for sent, want := range map[string]string{
		"":                                 "",
		strayReply[:simpleSize/2]:          "",
		strayReply:                         "unknown cookie 7",
		"HTTP/1.1 502 Bad Gateway\r\n\r\n": "a reply begins with 0x48545450",
	} {
		var logged strings.Builder
		relay := Relay{Log: slog.New(slog.NewTextHandler(&logged, nil))}
		client, _ := net.Pipe()
		server, gateway := net.Pipe()

		var sending sync.WaitGroup
		sending.Go(func() {
			io.WriteString(gateway, sent)
			gateway.Close()
		})
		relay.newSession(client, server, export{}).run(t.Context(), nil, func() { client.Close() })
		sending.Wait()

		got := logged.String()
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("after %q, the log has %q; want %q", sent, got, want)
		}
	}
}

// The server accepts conditional reads, but a session cannot parse them.
func TestConditionalReadsBecomePlain(t *testing.T) {
	r := startRig(t, func(int64) error { return nil })
	r.client.ConditionalReads = true
	remote := r.connect()
	defer remote.Close(true)

	have := sha256.Sum256([]byte("disk"))
	if data, same, err := remote.ReadIfChanged(t.Context(), 0, 4, &have); string(data) != "disk" {
		t.Errorf("got %q, same=%t, %v", data, same, err)
	}
}

// A newer gateway may accept extended headers.
func TestExtendedHeadersAreRefused(t *testing.T) {
	var client, server bytes.Buffer
	err := new(export).ask(&client, &server, option{kind: optExtendedHeaders}, 1)

	var want bytes.Buffer
	_ = writeReply(&want, optExtendedHeaders, repErrUnsup, nil)
	if err != nil || server.Len() > 0 || client.String() != want.String() {
		t.Errorf("the server got %q, and the client %q, with the error %v", &server, &client, err)
	}
}
