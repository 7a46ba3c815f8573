package cluster

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

func TestStreamClosesAll(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newNetwork()
		dialing := make(chan struct{})
		s := newStream(c.listen("a:1"), "a:1", func(ctx context.Context, address string) (net.Conn, error) {
			if address == "nowhere:1" {
				close(dialing)
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return c.dialer("a:1")(ctx, address)
		})
		if s.Addr().String() != "a:1" || s.Addr().Network() != "tcp" {
			t.Errorf("Addr = %v", s.Addr())
		}
		dialed, err := s.connect(t.Context(), "a:1")
		if err != nil {
			t.Fatal(err)
		}
		accepted, err := s.Accept()
		if err != nil {
			t.Fatal(err)
		}
		finished, err := s.connect(t.Context(), "a:1")
		if err != nil {
			t.Fatal(err)
		}
		finished.Close()
		if len(s.conns) != 2 {
			t.Errorf("%d connections are known", len(s.conns))
		}
		ended := make(chan error, 3)
		go func() { _, err := dialed.Read(make([]byte, 1)); ended <- err }()
		go func() { _, err := accepted.Read(make([]byte, 1)); ended <- err }()
		go func() { _, err := s.connect(t.Context(), "nowhere:1"); ended <- err }()
		<-dialing
		if err := s.Close(); err != nil {
			t.Error(err)
		}
		for range cap(ended) {
			if err := <-ended; err == nil {
				t.Error("a blocked call succeeded after Close")
			}
		}
		if _, err := s.Accept(); err == nil {
			t.Error("accepts after Close")
		}
		if err := errors.Join(dialed.Close(), s.Close()); err != nil && !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
		late, other := net.Pipe()
		defer other.Close()
		if _, err := s.add(late); !errors.Is(err, net.ErrClosed) {
			t.Errorf("a connection made during Close: %v", err)
		}
	})
}

func TestRaftLog(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	log := raftLog(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})))
	log.Named("x").Error("failed", "peer", "b", "got", hclog.Fmt("%d / %d", 1, 2))
	for _, want := range []string{"level=DEBUG", `msg="raft: failed"`, "peer=b", `got="1 / 2"`, "severity=error"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%s does not contain %s", out.String(), want)
		}
	}
	raftLog(slog.New(slog.NewTextHandler(io.Discard, nil))).Info("not asked for")
}

// connectedStream returns both ends of a TCP connection without TLS.
func connectedStream(t *testing.T) (dialed, accepted net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := newStream(l, l.Addr().String(), Config{}.withDefaults().Dial)
	t.Cleanup(func() { s.Close() })

	if dialed, err = s.connect(t.Context(), l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if accepted, err = s.Accept(); err != nil {
		t.Fatal(err)
	}
	return dialed, accepted
}

func TestConnWritesMoreThanItsBuffer(t *testing.T) {
	dialed, accepted := connectedStream(t)
	sent := bytes.Repeat([]byte("0123456789a"), 2<<20)
	received := make(chan []byte)
	go func() {
		all, _ := io.ReadAll(accepted) // the comparison shows a failure
		received <- all
	}()

	if n, err := dialed.Write(sent); n != len(sent) || err != nil {
		t.Errorf("wrote %d of %d bytes: %v", n, len(sent), err)
	}
	dialed.Close()
	if got := <-received; !bytes.Equal(got, sent) {
		t.Errorf("the %d received bytes differ from the %d sent ones", len(got), len(sent))
	}
}

// Raft's transport and the handshake bound each wait with a deadline.
func TestConnObeysDeadline(t *testing.T) {
	dialed, _ := connectedStream(t)
	if err := dialed.SetDeadline(time.Unix(1, 0)); err != nil {
		t.Fatal(err)
	}

	if _, err := dialed.Write([]byte{1}); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("write: %v", err)
	}
	if _, err := dialed.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("read: %v", err)
	}
}
