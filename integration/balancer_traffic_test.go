package integration

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// checkRetryable checks that a balancer's own response is the API's retryable error, and closes it.
func checkRetryable(t *testing.T, response *http.Response) {
	t.Helper()
	defer response.Body.Close()
	var reply client.Reply
	err := json.NewDecoder(response.Body).Decode(&reply)
	if err != nil || reply.Code != client.Stopped || reply.RequestID == "" {
		t.Errorf("%s: %+v, %v", response.Status, reply, err)
	}
	if response.Header.Get("Retry-After") == "" || response.Header.Get("Cache-Control") != "no-store" {
		t.Errorf("%s has the headers %v", response.Status, response.Header)
	}
}

// A request that reached no server goes to the next one, with its method and its body.
func TestBalancerSkipsADeadServer(t *testing.T) {
	need(t, "curl")
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		front := fakeServers{serve: func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/" {
				fmt.Fprint(w, r.Context().Value(http.LocalAddrContextKey))
				return
			}
			fmt.Fprint(w, r.Method, " ", r.FormValue("File"), " ", r.Header.Get("Idempotency-Key"))
		}}.startBehind(t, kind)
		front.awaitAllServers() // otherwise the first health check could find the dead one
		front.servers[1].Close()

		for range apiServers {
			got, err := run(front.ctx, "", "curl", "-sS", "-d", "File=/v", "-H", "Idempotency-Key: k", "http://"+front.address+"/api/DeleteFile")
			if got != "POST /v k" {
				t.Errorf("the reply is %q, %v", got, err)
			}
		}
	})
}

// A server starts no change for a client that has disconnected, so the balancer must pass that on.
func TestBalancerPassesADisconnect(t *testing.T) {
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		connected, disconnect := context.WithCancel(t.Context())
		defer disconnect()
		noticed := make(chan struct{})
		front := fakeServers{serve: func(_ http.ResponseWriter, r *http.Request) {
			disconnect()
			<-r.Context().Done()
			close(noticed)
		}}.startBehind(t, kind)

		if _, body, err := front.get(connected, "/SnapshotCloneService/DeleteFile"); err == nil {
			t.Fatalf("the balancer has replied: %s", body)
		}
		select {
		case <-noticed:
		case <-time.After(10 * time.Second): // less than the balancers' own timeouts
			t.Error("the server's connection is still open")
		}
	})
}

// A healthy server may use all ten seconds of a request's deadline.
func TestBalancerWaitsForASlowRequest(t *testing.T) {
	tier.Long(t) // takes ten seconds
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		front := fakeServers{serve: func(http.ResponseWriter, *http.Request) { time.Sleep(10 * time.Second) }}.startBehind(t, kind)
		if status, body, err := front.get(front.ctx, "/"); status != http.StatusOK {
			t.Errorf("status %d: %s, %v", status, body, err)
		}
	})
}

func TestBalancerPassesLongPaths(t *testing.T) {
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		front := fakeServers{serve: func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.RequestURI) }}.startBehind(t, kind)
		target := "/SnapshotCloneService?File=" + strings.Repeat("%2F+", 8<<10)
		if status, body, err := front.get(front.ctx, target); body != target {
			t.Errorf("status %d: %.200s, %v", status, body, err)
		}
	})
}

// This key of a WebSocket and its reply are the example of RFC 6455.
const webSocketKey, webSocketAccept = "dGhlIHNhbXBsZSBub25jZQ==", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="

// acceptWebSocket is a fake server's side of openWebSocket.
func acceptWebSocket(w http.ResponseWriter, r *http.Request) (net.Conn, error) {
	if r.Header.Get("Upgrade") != "websocket" || !strings.EqualFold(r.Header.Get("Connection"), "upgrade") {
		return nil, errors.New("the request asks for no WebSocket")
	}
	conn, _, err := http.NewResponseController(w).Hijack() // the client sends nothing before the reply
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: %s\r\n\r\n", webSocketAccept)
	return conn, nil
}

func (f *front) openWebSocket(path string) io.ReadWriter {
	f.t.Helper()
	response, err := f.open(f.ctx, path, http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}, "Sec-Websocket-Key": {webSocketKey}})
	if err != nil {
		f.t.Fatal(err)
	}
	context.AfterFunc(f.ctx, func() { response.Body.Close() })

	socket, upgraded := response.Body.(io.ReadWriter)
	if !upgraded {
		f.t.Fatalf("the reply is %s", response.Status)
	}
	return socket
}

func TestBalancerPassesWebSockets(t *testing.T) {
	const message = "ping"
	echo := func(w http.ResponseWriter, r *http.Request) {
		if conn, err := acceptWebSocket(w, r); err == nil {
			defer conn.Close()
			_, _ = io.Copy(conn, conn) // the client reports a failure
		}
	}

	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		socket := fakeServers{serve: echo}.startBehind(t, kind).openWebSocket("/data/nbd")
		fmt.Fprint(socket, message)
		if got, err := io.ReadAll(io.LimitReader(socket, int64(len(message)))); string(got) != message {
			t.Errorf("the echo is %q, %v", got, err)
		}
	})
}

// The balancer stores no download, so a client that stops reading stops the server. If the server then aborts the
// download, it must not look complete.
func TestBalancerStreamsDownloads(t *testing.T) {
	const size = 256 << 20 // far more than the sockets hold
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		stalled := make(chan bool, 1)
		front := fakeServers{serve: func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", fmt.Sprint(size))
			block := make([]byte, 1<<20)
			var err error
			for sent := 0; sent < size && err == nil; sent += len(block) {
				_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(time.Second)) // net/http supports it
				_, err = w.Write(block)
			}
			stalled <- err != nil
		}}.startBehind(t, kind)

		response, err := front.open(front.ctx, "/", http.Header{})
		if err != nil || response.StatusCode != http.StatusOK {
			t.Fatalf("%+v, %v", response, err)
		}
		defer response.Body.Close()
		if !<-stalled {
			t.Fatal("the balancer has stored the download")
		}
		if n, err := io.Copy(io.Discard, response.Body); n == 0 || err != io.ErrUnexpectedEOF {
			t.Errorf("the download ended after %d bytes with %v", n, err)
		}
	})
}
