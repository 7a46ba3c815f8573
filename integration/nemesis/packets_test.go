package nemesis

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// A cableQuality says what a faulty cable does to each packet.
type cableQuality struct {
	loss   float64
	jitter time.Duration // the longest delay; packets with different delays overtake each other
}

// A faultyCable carries a host's packets in both directions, through two tap devices. Not every kernel has netem.
type faultyCable struct {
	toHost, fromHost atomic.Pointer[cableQuality]
	lost, reordered  atomic.Int64
}

// splice replaces the host's link to the network with a faulty cable, which is perfect at first.
func (n *network) splice(h *host, seed uint64) *faultyCable {
	n.t.Helper()
	c := new(faultyCable)
	c.set(cableQuality{}, cableQuality{})
	near, far, bridge := "n"+h.port, "f"+h.port, "b"+h.port
	hostSide, networkSide := openTap(n.t, near), openTap(n.t, far)
	for _, args := range [][]string{
		{"link", "add", bridge, "up", "type", "bridge"},
		{"link", "set", near, "master", bridge, "up"},
		{"link", "set", far, "master", n.bridge(), "up"},
		{"link", "set", h.port, "master", bridge},
	} {
		must(n.t, ip(args...))
	}
	var forwarders sync.WaitGroup
	forwarders.Go(func() { c.forward(hostSide, networkSide, &c.fromHost, rand.New(rand.NewPCG(seed, 0))) })
	forwarders.Go(func() { c.forward(networkSide, hostSide, &c.toHost, rand.New(rand.NewPCG(seed, 1))) })
	n.t.Cleanup(func() {
		err := errors.Join(hostSide.Close(), networkSide.Close(), ip("link", "del", bridge))
		forwarders.Wait()
		must(n.t, err)
	})
	return c
}

// openTap creates a tap device that exists until the file is closed.
func openTap(t *testing.T, name string) *os.File {
	t.Helper()
	request, err := unix.NewIfreq(name)
	must(t, err)
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	must(t, err)
	must(t, unix.IoctlIfreq(fd, unix.TUNSETIFF, request))
	return os.NewFile(uintptr(fd), name)
}

func (c *faultyCable) set(toHost, fromHost cableQuality) {
	c.toHost.Store(&toHost)
	c.fromHost.Store(&fromHost)
}

// forward carries the packets of one direction until its tap is closed.
func (c *faultyCable) forward(from, to *os.File, quality *atomic.Pointer[cableQuality], r *rand.Rand) {
	var delayed sync.WaitGroup
	defer delayed.Wait()
	var latest time.Time // when the packet that is delayed the longest arrives
	for buffer := make([]byte, 1<<16); ; {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		q := quality.Load()
		if r.Float64() < q.loss {
			c.lost.Add(1)
			continue
		}
		packet, arrival := slices.Clone(buffer[:n]), time.Now().Add(time.Duration(r.Int64N(int64(q.jitter)+1)))
		if arrival.Before(latest) {
			c.reordered.Add(1)
		} else {
			latest = arrival
		}
		delayed.Go(func() {
			time.Sleep(time.Until(arrival))
			_, _ = to.Write(packet) // an error loses the packet
		})
	}
}

// cableQualities range from perfect to broken. The election timeout is 1 s.
var cableQualities = []cableQuality{
	{}, {}, {0.01, 5 * time.Millisecond}, {0.05, 30 * time.Millisecond}, {0.2, 10 * time.Millisecond},
	{0.02, 150 * time.Millisecond}, {0.1, 500 * time.Millisecond}, {1, 0},
}

// The servers' cables lose, delay and reorder packets, while clients send requests and an operator keeps moving
// the leadership. The history must be linearizable, and no server may stop. With -previous, one and then two of
// the servers run that version.
func TestMetadataUnderPacketFaults(t *testing.T) {
	needLong(t)
	t.Logf("-seed=%d", *seed)
	mixes := []int{0}
	if *previous != "" {
		mixes = []int{1, 2}
	}
	for _, old := range mixes {
		t.Run(fmt.Sprint(old, " old servers"), func(t *testing.T) { runPacketFaults(t, old, rand.New(rand.NewPCG(*seed, uint64(old)))) })
	}
}

func runPacketFaults(t *testing.T, old int, r *rand.Rand) {
	const rounds, users = 12, 8
	l := layout{chunkservers: 3}
	if old > 0 {
		l.program = os.Getenv(previousVariable)
	}
	f := startFleet(t, l)
	f.whole(patient)
	var cables []*faultyCable
	var entrances []string
	for i, s := range f.servers {
		if old > 0 && i >= old {
			s.program = os.Getenv(binaryVariable)
			s.restart()
		}
		cables = append(cables, f.splice(s.host, r.Uint64()))
		entrances = append(entrances, s.address+":"+apiPort)
	}
	c := gather(f, users, r.Uint64(), 2*time.Second, entrances...)
	transfers := 0
	for range rounds {
		for range 4 {
			for _, cable := range cables {
				cable.set(cableQualities[r.IntN(len(cableQualities))], cableQualities[r.IntN(len(cableQualities))])
			}
			// The faults last as long as this request may take.
			ctx, cancel := context.WithTimeout(t.Context(), 1200*time.Millisecond)
			if f.api.TransferLeadership(ctx, client.TransferLeadershipRequest{ID: f.servers[r.IntN(3)].name}) == nil {
				transfers++
			}
			<-ctx.Done()
			cancel()
		}
		for _, cable := range cables {
			cable.set(cableQuality{}, cableQuality{})
		}
		f.awaitService(c, f.servers[:old])
	}
	c.judge()
	f.allRun()
	f.serversAgree()
	var lost, reordered int64
	for _, cable := range cables {
		lost, reordered = lost+cable.lost.Load(), reordered+cable.reordered.Load()
	}
	t.Logf("%d packets were lost and %d reordered, and %d transfers succeeded", lost, reordered, transfers)
	if min(lost, reordered, int64(transfers)) == 0 {
		t.Error("a kind of fault has not occurred")
	}
}

// awaitService waits until the crowd is served again. A leader up to version 0.6.0 can get stuck in a transfer,
// and its operator then has to restart it.
func (f *fleet) awaitService(c *crowd, old []*process) {
	f.t.Helper()
	const enough, stuckAfter = 40, 20 * time.Second
	began, goal := time.Now(), c.answered.Load()+enough
	polltest.AwaitWithin(f.t, patient, "requests to be answered", func() bool {
		if time.Since(began) > stuckAfter {
			if leader := f.leader(); slices.Contains(old, leader) {
				f.t.Logf("the old server %s is stuck in a transfer", leader.name)
				leader.kill()
				leader.start()
				began = time.Now()
			}
		}
		return c.answered.Load() >= goal
	})
}

// serversAgree checks that all servers catch up, and that none reports a difference.
func (f *fleet) serversAgree() {
	f.t.Helper()
	polltest.AwaitWithin(f.t, patient, "all servers to catch up", func() bool {
		reply, err := f.api.ListServers(f.t.Context(), client.ListServersRequest{})
		if err != nil {
			return false
		}
		for _, s := range reply.Servers {
			if s.Fault != "" {
				f.t.Fatalf("server %s: %s", s.ID, s.Fault)
			}
		}
		return !slices.ContainsFunc(reply.Servers, func(s client.Server) bool { return !s.Healthy || s.Behind > 0 })
	})
}
