package supervisor

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	checkPeriod  = 500 * time.Millisecond
	checkTimeout = time.Second
	// answerLife is how long a handshake shows that HAProxy runs.
	answerLife = 3 * time.Second
	// readyLife is how long a successful check counts. It exceeds the time in which HAProxy finds a dead server, so
	// that the failure of another machine does not move the address.
	readyLife = 6 * time.Second
)

// health is the result of the requests that the supervisor sends through the machine's own HAProxy.
type health struct {
	answered, succeeded atomic.Pointer[time.Time]
}

// answers reports whether HAProxy runs.
func (h *health) answers() bool { return within(h.answered.Load(), answerLife) }

// ready reports whether HAProxy reaches a server that is ready.
func (h *health) ready() bool { return within(h.succeeded.Load(), readyLife) }

func within(t *time.Time, life time.Duration) bool { return t != nil && time.Since(*t) < life }

// watch checks until ctx ends.
func (h *health) watch(ctx context.Context, dial func(context.Context) (net.Conn, error)) {
	c := &http.Client{Timeout: checkTimeout, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialTLSContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			conn, err := dial(ctx)
			if err == nil {
				h.answered.Store(new(time.Now()))
			}
			return conn, err
		},
	}}

	for pause := time.Duration(0); sleep.For(ctx, pause) == nil; pause = checkPeriod {
		response, err := c.Get("https://localhost/readyz")
		if err != nil {
			continue
		}
		response.Body.Close()
		if response.StatusCode == http.StatusOK {
			h.succeeded.Store(new(time.Now()))
		}
	}
}

// handshake connects to a check socket. Only root can create that socket, so the certificate needs no verification.
func handshake(ctx context.Context, socket string, timeout time.Duration) (net.Conn, error) {
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: timeout}, Config: &tls.Config{InsecureSkipVerify: true, ServerName: "localhost"}}
	return dialer.DialContext(ctx, "unix", socket)
}
