package tunnel

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// counts is an Observer.
type counts struct{ input, output atomic.Int32 }

func (c *counts) CorruptInput(error)        { c.input.Add(1) }
func (c *counts) CorruptOutput(tunnels int) { c.output.Add(int32(tunnels)) }

// A checkedServer accepts checked streams.
type checkedServer struct {
	counts
	dialer   *Dialer
	accepted chan net.Conn
}

func newCheckedServer(t *testing.T) *checkedServer {
	s := &checkedServer{accepted: make(chan net.Conn, 1)}
	s.dialer = dialerFor(t, func(w http.ResponseWriter, r *http.Request) {
		c, err := Accept(w, r, s)
		if err != nil {
			t.Error(err)
		}
		s.accepted <- c
	})
	return s
}

func (s *checkedServer) connect(t *testing.T) (client, server *checkedConn) {
	c, err := s.dialer.Dial(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	client, server = c.(*checkedConn), (<-s.accepted).(*checkedConn)
	t.Cleanup(func() {
		client.Close()
		server.Close()
	})
	return client, server
}

func randomBytes(random *rand.Rand, n int) []byte {
	p := make([]byte, n)
	for i := range p {
		p[i] = byte(random.Uint32())
	}
	return p
}

// corrupt flips, drops, inserts or repeats bytes of p.
func corrupt(random *rand.Rand, p []byte) []byte {
	from := random.IntN(len(p))
	if random.IntN(3) == 0 { // headers are a small part of the bytes
		from = random.IntN(min(len(p), 2*headerSize))
	}
	to := min(len(p), from+1+random.IntN(1<<random.IntN(16)))

	p = slices.Clone(p)
	switch random.IntN(4) {
	case 0:
		p[from] ^= 1 << random.IntN(8)
		return p
	case 1:
		return slices.Delete(p, from, to)
	case 2:
		return slices.Insert(p, from, randomBytes(random, to-from)...)
	}
	return slices.Concat(p[:to], p[from:])
}

// corruptingProxy passes the bytes of from to to, and corrupts them once after it is armed.
func corruptingProxy(to, from net.Conn, random *rand.Rand, armed *atomic.Bool) {
	defer to.Close()
	for buffer := make([]byte, 64<<10); ; {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}

		p := buffer[:n]
		if armed.Load() && random.IntN(3) == 0 {
			armed.Store(false)
			p = corrupt(random, p)
		}
		if _, err := to.Write(p); err != nil {
			return
		}
	}
}

// The reader gets a prefix of the stream. Unless that is all of it, an error follows soon.
func TestCorruptingProxy(t *testing.T) {
	random := testseed.Rand(t, 0)
	data := randomBytes(random, 2*maxPayload)
	detected := 0

	for round := range 300 {
		synctest.Test(t, func(t *testing.T) {
			s := newCheckedServer(t)
			var armed [2]atomic.Bool
			faults := testseed.Rand(t, uint64(round)+1)
			s.dialer.HTTP.Transport.(*http.Transport).DialContext = func(ctx context.Context, _, address string) (net.Conn, error) {
				back, err := memnet.Dial(ctx, address)
				if err != nil {
					return nil, err
				}
				client, front := net.Pipe()
				go corruptingProxy(back, front, faults, &armed[0])
				go corruptingProxy(front, back, faults, &armed[1])
				return client, nil
			}
			writer, reader := s.connect(t)
			if round%2 == 1 {
				writer, reader = reader, writer
			}
			armed[round%2].Store(true)

			sent := data[:1+random.IntN(len(data)>>random.IntN(10))]
			writeSize := 1 + len(sent)/(1+random.IntN(8))
			go io.Copy(io.Discard, writer)
			go func() {
				for p := range slices.Chunk(sent, writeSize) {
					writer.Write(p)
				}
			}()

			hung := time.AfterFunc(time.Minute, func() { reader.Close() })
			var got bytes.Buffer
			_, err := io.CopyBuffer(struct{ io.Writer }{&got}, io.LimitReader(reader, int64(len(sent))), make([]byte, 512<<random.IntN(11)))
			if !hung.Stop() {
				t.Errorf("round %d: the reader still waits after a minute", round)
			}
			if !bytes.HasPrefix(sent, got.Bytes()) {
				t.Fatalf("round %d: the reader got wrong bytes, and then %v", round, err)
			}
			if errors.Is(err, errCorrupt) {
				detected++
			}
		})
	}
	if detected < 50 {
		t.Errorf("the checksums have ended only %d streams", detected)
	}
}

// A balancer that parses the WebSocket can lose, repeat, split or join whole messages.
func TestRecordsInOtherMessages(t *testing.T) {
	encode := func(payload string, position uint64) []byte {
		records, _ := encodeRecords(net.Buffers{[]byte(payload)}, position)
		return slices.Concat(records...)
	}
	first, second := encode("ab", 0), encode("cd", 2)
	tooLong := make([]byte, headerSize)
	header{length: maxPayload + 1}.encode(tooLong)

	for name, test := range map[string]struct {
		messages [][]byte
		want     string
		err      error
	}{
		"joined":       {[][]byte{slices.Concat(first, second)}, "abcd", nil},
		"split":        {slices.Collect(slices.Chunk(slices.Concat(first, second), 3)), "abcd", nil},
		"repeated":     {[][]byte{first, first, second}, "ab", errCorrupt},
		"swapped":      {[][]byte{second, first}, "", errCorrupt},
		"last is lost": {[][]byte{first}, "ab", errCorrupt},
		"end is lost":  {[][]byte{encode(strings.Repeat("a", maxPayload), 0)[:5000]}, "", errCorrupt},
		"too long":     {[][]byte{tooLong}, "", errCorrupt},
	} {
		synctest.Test(t, func(t *testing.T) {
			writer, reader := newCheckedServer(t).connect(t)
			writer.sent = 4
			go io.Copy(io.Discard, writer)
			go func() {
				for _, message := range test.messages {
					writer.conn.Write(message)
				}
			}()

			began := time.Now()
			got, err := io.ReadAll(io.LimitReader(reader, 4))
			if string(got) != test.want || !errors.Is(err, test.err) || time.Since(began) > 2*maxSilence {
				t.Errorf("%s: got %q and %v after %v", name, got, err, time.Since(began))
			}
		})
	}
}

func TestCorruptionIsCountedAndLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newCheckedServer(t)
		var log bytes.Buffer
		s.dialer.Log = slog.New(slog.NewTextHandler(&log, nil))
		spoil := func(writer, reader *checkedConn) {
			go writer.conn.Write(make([]byte, headerSize))
			io.ReadAll(reader)
			io.ReadAll(writer) // it returns because the reader has closed the connection
		}

		client, server := s.connect(t)
		spoil(server, client)
		spoil(s.connect(t))
		s.connect(t)

		if s.input.Load() != 1 || s.output.Load() != 1 || strings.Count(log.String(), "wrong header checksum") != 1 {
			t.Errorf("the server counts %d and %d streams, and the client logs: %s", s.input.Load(), s.output.Load(), &log)
		}
	})
}

func TestCheckedStreamSurvivesPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := newCheckedServer(t).connect(t)
		sent := bytes.Repeat([]byte("1234567"), maxPayload)
		go io.Copy(io.Discard, client)
		time.AfterFunc(time.Hour, func() { client.WriteBuffers(net.Buffers{sent[:3], nil, sent[3:]}) })

		got := make([]byte, len(sent))
		for part := range slices.Chunk(got, 100_000) {
			if _, err := io.ReadFull(server, part); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
		}
		if !bytes.Equal(got, sent) {
			t.Error("the stream differs")
		}
	})
}

func TestServerWithoutChecksumsCausesOneWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		handler, accepted := accepting(t)
		d := dialerFor(t, handler)
		var log bytes.Buffer
		d.Log = slog.New(slog.NewTextHandler(&log, nil))

		for range 2 {
			c, err := d.Dial(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			<-accepted
			c.Close()
		}
		if strings.Count(log.String(), "no checksums") != 1 {
			t.Errorf("the client logs: %s", &log)
		}
	})
}
