package role

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/gateway"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cluster/lease"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

// A reconnecting is a client that opens one disk several times.
type reconnecting struct {
	*fleet
	export string
}

func startReconnecting(t *testing.T) reconnecting {
	f, ctx := startFleet(t, nil), t.Context()
	f.await("the newest format", func() bool {
		caller, _ := f.users.GetCaller(ctx, client.CallerRequest{})
		return caller.Format == fsm.Format
	})
	if err := f.users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 1}); err != nil {
		t.Fatal(err)
	}
	r, err := f.users.CreateReservation(ctx, client.CreateReservationRequest{User: "ann", File: "/v", Machine: "m", Device: "d"})
	if err != nil {
		t.Fatal(err)
	}
	return reconnecting{f, r.Export()}
}

// connect opens the disk on a connection that never looks closed. Like the NBD server, it closes a disk that has ended.
func (r reconnecting) connect(g *gateway.Gateway, options string) (disk nbd.Device, hangUp func()) {
	r.t.Helper()
	conn, _ := net.Pipe()
	disk, err := g.ExportsOf(conn).Open(r.t.Context(), r.export+options)
	if err != nil {
		r.t.Fatal(err)
	}

	life, end := context.WithCancel(disk.(interface{ Life() context.Context }).Life())
	var closing sync.WaitGroup
	closing.Go(func() {
		<-life.Done()
		disk.Close(false)
	})
	hangUp = func() {
		end()
		closing.Wait()
	}
	r.t.Cleanup(hangUp)
	return disk, hangUp
}

// write returns an error unless the write succeeds well before any lease could expire.
func (r reconnecting) write(disk nbd.Device, value byte) error {
	ctx, cancel := context.WithTimeout(r.t.Context(), lease.Writer/2)
	defer cancel()
	return disk.WriteAt(ctx, []byte{value}, 0)
}

func TestHigherConnectionFencesLowerOnes(t *testing.T) {
	for name, next := range map[string]int{"same gateway": 0, "other gateway": 1} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				r := startReconnecting(t)
				gateways := []*gateway.Gateway{r.gateway("a", nil), r.gateway("b", nil)}
				old, _ := r.connect(gateways[0], "//connection=1")
				if err := r.write(old, 1); err != nil {
					t.Fatal(err)
				}
				newer, hangUp := r.connect(gateways[next], "//io-timeout=60//connection=3")
				if err := r.write(newer, 3); err != nil {
					t.Fatal(err)
				}
				hangUp()
				if r.write(old, 1) == nil {
					t.Error("the old connection can still write")
				}

				r.stop(&r.servers[r.leader()])
				for _, options := range []string{"//connection=2", ""} {
					if late, _ := r.connect(gateways[0], options); r.write(late, 2) == nil {
						t.Errorf("a new leader serves the late connection %q", options)
					}
				}
				last, _ := r.connect(gateways[0], "//connection=4")
				if data, err := last.Read(t.Context(), 0, 1); err != nil || data[0] != 3 {
					t.Errorf("read %v, %v; want the newer connection's write", data, err)
				}
			})
		})
	}
}

// A client without numbers, such as QEMU over TLS, gives up on a gateway that is slow to claim the volume.
func TestAbandonedConnectionIsNotServedLater(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := startReconnecting(t)
		var delay atomic.Int64
		slow := r.gateway("slow", func(ctx context.Context, to string) (net.Conn, error) {
			conn, err := memnet.Dial(ctx, to)
			return slowSender{conn, &delay}, err
		})
		fast := r.gateway("fast", nil)

		delay.Store(int64(300 * time.Millisecond))
		abandoned, _ := r.connect(slow, "")
		written := make(chan error, 1)
		go func() { written <- abandoned.WriteAt(t.Context(), []byte{1}, 0) }()

		newer, hangUp := r.connect(fast, "")
		if err := r.write(newer, 2); err != nil {
			t.Fatal(err)
		}
		hangUp()
		delay.Store(0)
		if <-written == nil {
			t.Error("the abandoned connection has overwritten the newer one's data")
		}
	})
}
