package integration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// A volume is written in stampedBlocks blocks, each in a chunk of its own.
	stampedBlocks = 4
	stampedSize   = 4096
	stampedStride = 16 << 20

	writePeriod = 10 * time.Millisecond
	// gatewayTimeout is how long a client waits for a gateway. A writer then turns to the next one.
	gatewayTimeout = 5 * time.Second
)

// A volumeContent has the stamp of the last write to each block, or 0. No two writes have the same stamp.
type volumeContent [stampedBlocks]int64

func stampedBlock(stamp int64) []byte {
	if stamp == 0 {
		return make([]byte, stampedSize)
	}
	return bytes.Repeat(fmt.Appendf(nil, "%016d", stamp), stampedSize/16)
}

type dataCounts struct {
	writes   atomic.Int64 // also the source of the stamps
	compared atomic.Int64
	written  atomic.Int64 // the comparisons of a content with writes
}

// A dataPath reads and writes volumes through the cluster's gateways.
type dataPath struct {
	cluster *securedCluster
	counts  *dataCounts
}

// compare reads a volume or a snapshot, and returns its content if that is one of the expected ones.
func (p dataPath) compare(export string, expected []volumeContent) (volumeContent, error) {
	found, err := p.read(export)
	if err != nil {
		return found, fmt.Errorf("read %s: %w", export, err)
	}
	if !slices.Contains(expected, found) {
		return found, fmt.Errorf("%s has the writes %v, want one of %v", export, found, expected)
	}

	p.counts.compared.Add(1)
	if found != (volumeContent{}) {
		p.counts.written.Add(1)
	}
	return found, nil
}

func (p dataPath) read(export string) (content volumeContent, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	reader := nbd.Client{Address: p.cluster.reader.socket, Dialer: lingeringDialer(p.cluster.reader.socket)}
	disk, err := reader.Open(ctx, export)
	for errors.Is(err, nbd.ErrShutdown) && sleep.For(ctx, pollInterval) == nil {
		disk, err = reader.Open(ctx, export)
	}
	if err != nil {
		return content, err
	}
	defer disk.Close(true)

	for i := range content {
		block, err := disk.Read(ctx, int64(i)*stampedStride, stampedSize)
		if err != nil {
			return content, err
		}
		content[i], _ = strconv.ParseInt(string(block[:16]), 10, 64) // 0 for a block without a stamp
		if !bytes.Equal(block, stampedBlock(content[i])) {
			return content, fmt.Errorf("block %d is no stamped block: %.64q", i, block)
		}
	}
	return content, nil
}

// A lingeringDialer opens connections to the gateway at a Unix socket.
type lingeringDialer string

func (socket lingeringDialer) Dial(ctx context.Context) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", string(socket))
	if err != nil {
		return nil, err
	}
	return lingeringConn{conn.(*net.UnixConn)}, nil
}

// A lingeringConn waits in Close until the gateway has hung up, because NBD's disconnect request has no reply.
// Otherwise the test could delete a snapshot before a busy gateway has read that request. The gateway would then
// assume that the client has lost the snapshot, and refuse it the next snapshot of that name.
type lingeringConn struct{ *net.UnixConn }

func (c lingeringConn) Close() error {
	err := errors.Join(c.CloseWrite(), c.SetReadDeadline(time.Now().Add(gatewayTimeout)))
	if err == nil {
		_, err = io.Copy(io.Discard, c.UnixConn)
	}
	return errors.Join(err, c.UnixConn.Close())
}

// A volumeWriter writes some blocks, one at a time, and then stays attached like an idle guest. If its gateway
// fails, it repeats its write through the gateway of the next node.
type volumeWriter struct {
	dataPath
	volume string
	node   int         // the index of the node whose gateway it uses
	disk   *nbd.Remote // nil while it has no connection

	cancel context.CancelFunc
	done   chan error

	mu       sync.Mutex
	contents []volumeContent // the first one, and that after each write that has begun
	durable  int             // the index of the last one that is acknowledged
}

func (p dataPath) startWriter(volume string, first volumeContent, node, writes int) *volumeWriter {
	running, cancel := context.WithCancel(context.Background())
	w := &volumeWriter{dataPath: p, volume: volume, node: node, cancel: cancel, done: make(chan error, 1), contents: []volumeContent{first}}
	go func() { w.done <- w.run(running, writes) }()
	return w
}

// stop finishes the current write, and disconnects. It does not wait until the cluster has released the volume.
func (w *volumeWriter) stop() error {
	w.cancel()
	return <-w.done
}

// during calls fn, and returns the contents that the volume can have had meanwhile.
func (w *volumeWriter) during(fn func()) []volumeContent {
	w.mu.Lock()
	oldest := w.durable
	w.mu.Unlock()

	fn()

	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.contents[oldest:])
}

func (w *volumeWriter) run(running context.Context, writes int) error {
	defer w.disconnect()
	content := w.contents[0]
	for i := 0; i < writes && running.Err() == nil; i++ {
		block, stamp := i%stampedBlocks, w.counts.writes.Add(1)
		content[block] = stamp
		w.mu.Lock()
		w.contents = append(w.contents, content)
		w.mu.Unlock()

		if err := w.write(block, stamp); err != nil {
			return fmt.Errorf("write %s: %w", w.volume, err)
		}

		w.mu.Lock()
		w.durable++
		w.mu.Unlock()
		_ = sleep.For(running, writePeriod)
	}

	<-running.Done()
	return nil
}

// write tries one gateway after the other for a minute.
func (w *volumeWriter) write(block int, stamp int64) error {
	for began := time.Now(); ; w.node++ {
		err := w.writeOnce(block, stamp)
		if err == nil || time.Since(began) > time.Minute {
			return err
		}
		w.disconnect()
		time.Sleep(pollInterval)
	}
}

func (w *volumeWriter) writeOnce(block int, stamp int64) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), gatewayTimeout)
	defer cancel()
	if w.disk == nil {
		gateway := w.cluster.nodes[w.node%len(w.cluster.nodes)].socket
		if w.disk, err = (nbd.Client{Address: gateway}).Open(ctx, w.volume); err != nil {
			return err
		}
	}
	return w.disk.WriteAt(ctx, stampedBlock(stamp), int64(block)*stampedStride)
}

func (w *volumeWriter) disconnect() {
	if w.disk != nil {
		w.disk.Close(true)
		w.disk = nil
	}
}
