package role

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// distant is a connection that takes a while, each way in.
type distant struct{ net.Conn }

func (d distant) Read(p []byte) (int, error) {
	n, err := d.Conn.Read(p)
	time.Sleep(10 * time.Millisecond)
	return n, err
}

// An application writes a counter to its log and then to its data, through different gateways, one
// of which lags behind the leader. In a group snapshot the data is never ahead of the log, even if
// a leader or gateway fails midway.
func TestSnapshotsOfOneMoment(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	f := startFleet(t, nil)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	controls := address.Controls(f.addresses)
	far := func(ctx context.Context, address string) (net.Conn, error) {
		nc, err := wire.DialTCP(ctx, address)
		if err == nil && slices.Contains(controls, address) {
			nc = distant{nc}
		}
		return nc, err
	}
	var files [2]*volume.Volume
	var sessions [2]*volume.Session
	open := func(i int) {
		path := []string{"/log", "/data"}[i]
		sessions[i] = connectGateway(t, controls, path, []wire.Dialer{nil, far}[i])
		var err error
		if files[i], err = sessions[i].Attach(ctx, wire.Open{Path: path}); err != nil {
			t.Fatal(err)
		}
	}
	for _, path := range []string{"/log", "/data"} {
		if err := f.users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: path, Size: 1}); err != nil {
			t.Fatal(err)
		}
	}
	open(0)
	open(1)

	var stop atomic.Bool
	var app sync.WaitGroup
	begin := func(from uint64) (last *uint64) {
		last = new(uint64)
		stop.Store(false)
		app.Go(func() {
			for n := from; !stop.Load(); n++ {
				for _, file := range files {
					if err := file.WriteAt(ctx, binary.BigEndian.AppendUint64(make([]byte, 0, 8), n), 0); err != nil {
						if !errors.Is(err, volume.ErrDetached) {
							t.Error(err)
						}
						return
					}
				}
				*last = n
			}
		})
		return last
	}
	together := func(i int) {
		t.Helper()
		request := client.CreateSnapshotsRequest{User: "ann", Snapshot: []string{fmt.Sprint("/data@", i), fmt.Sprint("/log@", i)}}
		made, err := f.users.CreateSnapshots(ctx, request)
		if err != nil || len(made.Snapshots) != 2 {
			t.Fatalf("%d snapshots, %v", len(made.Snapshots), err)
		}
	}
	const groups = 8
	last := begin(1)
	for i := range groups {
		var meanwhile sync.WaitGroup
		switch i {
		case 3:
			meanwhile.Go(f.failLeader)
		case 5:
			meanwhile.Go(sessions[1].Close)
		}
		together(i)
		meanwhile.Wait()
		if i == 5 {
			stop.Store(true)
			app.Wait()
			open(1)
			last = begin(*last + 2)
		}
	}
	stop.Store(true)
	app.Wait()

	reader := connectGateway(t, controls, "reader", nil)
	read := func(path, name string) uint64 {
		v, err := reader.Attach(ctx, wire.Open{Path: path, Snapshot: name})
		if err != nil {
			t.Fatal(err)
		}
		block, err := v.Read(ctx, 0, chunk.BlockSize)
		if err := errors.Join(err, v.Close(ctx)); err != nil {
			t.Fatal(err)
		}
		return binary.BigEndian.Uint64(block)
	}
	for i := range groups {
		log, data := read("/log", fmt.Sprint(i)), read("/data", fmt.Sprint(i))
		t.Logf("group %d: log %d, data %d", i, log, data)
		if data > log || log > data+2 {
			t.Errorf("group %d has the log up to %d, and the data up to %d", i, log, data)
		}
	}
}
