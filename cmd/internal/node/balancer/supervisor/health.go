package supervisor

import (
	"context"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	checkPeriod  = 500 * time.Millisecond
	checkTimeout = time.Second
	// answerLife is how long after its last reply HAProxy counts as late.
	answerLife = 3 * time.Second
	// readyLife is how long a successful check counts. It exceeds the time in which HAProxy finds a dead server, so
	// that the failure of another machine does not move the address.
	readyLife = 6 * time.Second
)

const (
	readyPath    = "/readyz"   // HAProxy passes it on to a server
	balancerPath = "/balancer" // HAProxy replies itself
)

// health is the result of the requests that the supervisor sends through the machine's own HAProxy.
type health struct {
	answered, succeeded atomic.Pointer[time.Time]
}

// answers reports whether HAProxy has replied lately.
func (h *health) answers() bool { return within(h.answered.Load(), answerLife) }

// ready reports whether HAProxy reaches a server that is ready.
func (h *health) ready() bool { return within(h.succeeded.Load(), readyLife) }

func within(t *time.Time, life time.Duration) bool { return t != nil && time.Since(*t) < life }

// watch checks until ctx ends. socket returns the check socket of the current process.
func (h *health) watch(ctx context.Context, socket func() string) {
	for pause := time.Duration(0); sleep.For(ctx, pause) == nil; pause = checkPeriod {
		status, err := get(ctx, socket(), readyPath, checkTimeout)
		if status == http.StatusOK {
			h.succeeded.Store(new(time.Now()))
		}

		if err != nil { // HAProxy may only be waiting for a server
			_, err = get(ctx, socket(), balancerPath, checkTimeout)
		}
		if err == nil {
			h.answered.Store(new(time.Now()))
		}
	}
}

// get sends a request on a new connection to a check socket. Only root can use that socket, so it needs no TLS.
func get(ctx context.Context, socket, path string, timeout time.Duration) (status int, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost"+path, nil)
	if err != nil {
		return 0, err
	}

	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}
	c := http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: true, DialContext: dial}}
	response, err := c.Do(request)
	if err != nil {
		return 0, err
	}
	response.Body.Close()
	return response.StatusCode, nil
}
