package integration

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/sleep"
)

// An addressClient sends changes to the cluster's address at a fixed rate, whatever becomes of the earlier ones.
type addressClient struct {
	name   string
	period time.Duration
	send   func(path string) error // creates a file or directory

	mu    sync.Mutex
	calls []*addressCall // in the order of their start
}

type addressCall struct {
	began, ended time.Time // ended is zero while it runs
	err          error
}

var addressPaths atomic.Int64

// run returns after ctx has ended, and the last call too.
func (c *addressClient) run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	for sleep.For(ctx, c.period) == nil {
		call := &addressCall{began: time.Now()}
		c.mu.Lock()
		c.calls = append(c.calls, call)
		c.mu.Unlock()

		running.Go(func() {
			err := c.send(fmt.Sprint("/load", addressPaths.Add(1)))
			c.mu.Lock()
			defer c.mu.Unlock()
			call.ended, call.err = time.Now(), err
		})
	}
}

// addressFigures sums up the calls that began in some interval.
type addressFigures struct {
	calls, running int
	failures       []error
	slowest        time.Duration // of those that succeeded
	pause          time.Duration // the longest time without a success that ended in the interval
}

func (c *addressClient) figures(from, to time.Time) (f addressFigures) {
	c.mu.Lock()
	defer c.mu.Unlock()

	within := func(t time.Time) bool { return t.After(from) && t.Before(to) }
	var successes []time.Time
	for _, call := range c.calls {
		if call.err == nil && !call.ended.IsZero() {
			successes = append(successes, call.ended)
		}
		if !within(call.began) {
			continue
		}

		f.calls++
		switch {
		case call.ended.IsZero():
			f.running++
		case call.err != nil:
			f.failures = append(f.failures, call.err)
		default:
			f.slowest = max(f.slowest, call.ended.Sub(call.began))
		}
	}

	slices.SortFunc(successes, time.Time.Compare)
	for i := 1; i < len(successes); i++ {
		if within(successes[i]) {
			f.pause = max(f.pause, successes[i].Sub(successes[i-1]))
		}
	}
	return f
}

// curveClient is at 10.0.0.20. It sends neither credentials nor a key, and never retries.
func (b *booted) curveClient() *addressClient {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(10, 0, 0, 20)}}
	plain := http.Client{Timeout: 25 * time.Second, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(ctx context.Context, _, address string) (net.Conn, error) { return b.dial(ctx, dialer, address) },
	}}

	return &addressClient{name: "plain", period: 50 * time.Millisecond, send: func(path string) error {
		response, err := plain.Get("http://10.0.0.50:5556/SnapshotCloneService?Action=CreateDir&Version=1.5&User=ann&File=" + path)
		if err != nil {
			return err
		}
		defer response.Body.Close()

		body, err := io.ReadAll(response.Body)
		if err == nil && !strings.Contains(string(body), `"Code":"0"`) {
			return fmt.Errorf("%s: %s", response.Status, body)
		}
		return err
	}}
}

// commandClient runs a command that knows only the cluster's address, with the token in the file bob.token.
func (b *booted) commandClient() *addressClient {
	return &addressClient{name: "command", period: 500 * time.Millisecond, send: func(path string) error {
		cmd := exec.Command("nsenter", "--net="+b.namespace(), binary, "volume", "create", path, "1G",
			"--servers=10.0.0.50:5555", "--tls=trust", "--token-file=bob.token")
		cmd.Dir = b.dir
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}}
}

// namespace is the network of the operator's machine.
func (b *booted) namespace() string { return filepath.Join("/run/netns", b.net+"-yours") }

// dial connects from the operator's machine.
func (b *booted) dial(ctx context.Context, dialer net.Dialer, address string) (conn net.Conn, err error) {
	namespace, err := os.Open(b.namespace())
	if err != nil {
		return nil, err
	}
	defer namespace.Close()

	var thread sync.WaitGroup
	thread.Go(func() {
		runtime.LockOSThread() // the thread ends with this goroutine
		if err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err == nil {
			conn, err = dialer.DialContext(ctx, "tcp", address)
		}
	})
	thread.Wait()
	return conn, err
}
