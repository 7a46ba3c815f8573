package netprobe

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/hosts"
)

func TestCostPerMachineIsBounded(t *testing.T) {
	for _, machines := range []int{1, 2, 3, 40} {
		var all []Peer
		for i := range machines * 6 {
			all = append(all, Peer{ID: chunk.ChunkserverID(i + 1), Address: fmt.Sprintf("m%d:%d", i/6, i), Silent: i%6 == 5})
		}
		sent, received := make(map[string]int), make(map[string]int)
		for _, self := range all {
			for _, to := range targets(self, all) {
				sent[hosts.Of(self.Address)]++
				received[hosts.Of(to.Address)]++
				if to.Silent {
					t.Errorf("%v probes the dead drive %v", self, to)
				}
			}
		}
		for i := range machines {
			if host, want := fmt.Sprint("m", i), min(machines-1, maxLinks); sent[host] != want || received[host] != want {
				t.Errorf("%s of %d probes %d machines, and %d probe it", host, machines, sent[host], received[host])
			}
		}
	}
}

func TestSummary(t *testing.T) {
	const near, far = 50 * time.Microsecond, 20 * time.Millisecond
	samples := map[rune]sample{
		'.': {measured, near, 100, 0, 100e6},
		's': {measured, near, 100, 0, 10e6},
		'l': {measured, near, 100, 8, 100e6},
		'q': {measured, far, 100, 8, 3e6},
		'f': {measured, far, 100, 0, 3e6},
		'B': {outcome: stalled},
		'x': {outcome: failed},
	}
	for _, tt := range []struct {
		history string
		want    meter.Link
		hurries bool
	}{
		{"........", meter.Link{Settled: true, Rate: 100e6}, false},
		{"sss", meter.Link{}, true},
		{".sssssss", meter.Link{Settled: true, Rate: 100e6}, true},
		{".ssssssss", meter.Link{Settled: true, Rate: 10e6}, false},
		{".......s", meter.Link{Settled: true, Rate: 100e6}, true},
		{"......s.", meter.Link{Settled: true, Rate: 100e6}, false},
		{"ssssssss.", meter.Link{Settled: true, Rate: 100e6}, false},
		{"ffffffff", meter.Link{Settled: true}, false},
		{".......l", meter.Link{Settled: true, Rate: 100e6, Loss: 0.01}, true},
		{"...lllll", meter.Link{Settled: true, Rate: 100e6, Loss: 0.05, Lossy: true}, true},
		{".qqqqqqqq", meter.Link{Settled: true, Rate: 3e6, Loss: 0.08, Queued: true}, false},
		{"........BBB", meter.Link{Stalls: 3}, true},
		{"llllllllBBx", meter.Link{}, true},
	} {
		var l link
		now := time.Now()
		for _, r := range tt.history {
			l.record(now, samples[r])
		}
		if got, hurries := l.summary(0), l.due(now.Add(period), Peer{}); got != tt.want || hurries != tt.hurries || !l.due(now.Add(calmPeriod), Peer{}) {
			t.Errorf("%s: %+v, hurries: %t", tt.history, got, hurries)
		}
	}
}

func TestTraffic(t *testing.T) {
	var load traffic
	now := time.Now()
	for i, step := range []struct{ sent, want uint64 }{{5000, 0}, {6000, 100}, {0, 100}, {10, 100}, {20, 1}} {
		now = now.Add(10 * time.Second)
		load.record(now, parseCounters(fmt.Sprintf("Inter-| Receive\n  lo: %d 0 0 0 0 0 0 0 0 0\n eth0:7 0 0 0 0 0 0 0 %d 0\n", i<<30, step.sent)))
		if got := load.peak(); got != step.want {
			t.Errorf("step %d: %d bytes per second, want %d", i, got, step.want)
		}
	}
}

type pinged struct {
	wire.RejectAll
	handle func(*wire.Request)
}

func (p pinged) Handle(r *wire.Request) { p.handle(r) }

// blackHole discards the writes that exceed an ordinary frame.
type blackHole struct{ net.Conn }

func (b blackHole) NetConn() net.Conn { return b.Conn }

func (b blackHole) Write(p []byte) (int, error) {
	if len(p) > 1500 {
		return len(p), nil
	}
	return b.Conn.Write(p)
}

func TestProbe(t *testing.T) {
	var cases sync.WaitGroup // they mostly wait, so they need no limit on parallelism
	defer cases.Wait()
	for _, tt := range []struct {
		name    string
		mtu     uint32 // 0 for none
		refusal error
		dies    bool
		want    outcome
	}{
		{name: "healthy", want: measured},
		{name: "small MTU", mtu: 1500, want: stalled},
		{name: "small MTU before the registration", mtu: 1500, refusal: chunk.ErrNotReady, want: stalled},
		{name: "starting", refusal: chunk.ErrNotReady, want: failed},
		{name: "frozen", mtu: 1, want: failed},
		{name: "killed half way", dies: true, want: failed},
	} {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		serving, kill := context.WithCancel(t.Context())
		peer := pinged{handle: func(r *wire.Request) { r.Reply(nil, nil) }}
		if tt.dies {
			peer.handle = func(*wire.Request) { kill() }
		}
		server := wire.Server{Log: slog.New(slog.DiscardHandler), Accept: func(*wire.Conn, wire.Hello) (wire.Handler, error) { return peer, tt.refusal }}
		cases.Go(func() { server.Serve(serving, listener) })
		cfg := Config{Hello: wire.Hello{Session: "probe"}, Dial: func(ctx context.Context, address string) (net.Conn, error) {
			nc, err := wire.DialTCP(ctx, address)
			if err != nil {
				return nil, err
			}
			info, err := connection{socket: socketOf(nc)}.info()
			if err == nil && tt.mtu > 0 && info.Snd_mss > tt.mtu {
				nc = blackHole{nc}
			}
			return nc, err
		}}
		cases.Go(func() {
			defer kill()
			got := cfg.probe(t.Context(), Peer{Address: listener.Addr().String()})
			if got.outcome != tt.want || tt.want == measured && (got.sent < burstSize/smallSegment || got.rate == 0) {
				t.Errorf("%s: %+v", tt.name, got)
			}
		})
	}
}
