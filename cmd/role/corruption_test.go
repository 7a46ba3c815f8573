package role

import (
	"context"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"regexp"
	"slices"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/api/volumeio"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A bitFlipper flips one bit in each of the next large reads or writes, as a faulty balancer would.
type bitFlipper struct {
	mu     sync.Mutex
	random *rand.Rand
	left   int
}

func (f *bitFlipper) pass(p []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.left > 0 && len(p) >= 8<<10 {
		p[f.random.IntN(len(p))] ^= 1
		f.left--
	}
}

type flippingConn struct {
	net.Conn
	in, out *bitFlipper
}

func (c flippingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.in.pass(p[:n])
	return n, err
}

func (c flippingConn) Write(p []byte) (int, error) {
	p = slices.Clone(p)
	c.out.pass(p)
	return c.Conn.Write(p)
}

func TestCorruptedRequestsAreRepeated(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	c := startDataCluster(t)
	in, out := &bitFlipper{random: testseed.Rand(t, 0), left: 40}, &bitFlipper{random: testseed.Rand(t, 1), left: 20}
	dial := c.ann.HTTP.Transport.(*http.Transport).DialContext
	faulty := &http.Transport{DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		return flippingConn{conn, in, out}, err
	}}
	defer faulty.CloseIdleConnections()
	c.ann.HTTP = &http.Client{Transport: faulty}

	v := c.open(t, volumeio.Options{})
	_, err := v.WriteAt(c.content, 8<<20)
	succeed(t, err)
	c.expectContent(t, v, 8<<20)
	succeed(t, v.Close())

	reply, err := c.admin.HTTP.Get(c.admin.URLs()[0] + "/metrics")
	succeed(t, err)
	defer reply.Body.Close()
	metrics, err := io.ReadAll(reply.Body)
	succeed(t, err)
	if counted := regexp.MustCompile(`localsnap_api_corrupt_streams_total\S+ [1-9]`).FindAll(metrics, -1); len(counted) != 2 {
		t.Errorf("the server has not counted both directions: %q", counted)
	}
}
