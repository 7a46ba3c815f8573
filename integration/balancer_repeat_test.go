package integration

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/internal/idempotency"
)

// A receivedCopy is one copy of a request, as a server has got it.
type receivedCopy struct {
	server, key, body string
	marked            bool // the balancer has announced that it repeats the request
}

// copyLog has the copies that the fake servers have received.
type copyLog struct {
	mu     sync.Mutex
	copies []receivedCopy
}

// add records a copy, and reports whether it is the first.
func (l *copyLog) add(r *http.Request) (first bool) {
	body, _ := io.ReadAll(r.Body) // the test compares it
	l.mu.Lock()
	defer l.mu.Unlock()
	l.copies = append(l.copies, receivedCopy{
		server: fmt.Sprint(r.Context().Value(http.LocalAddrContextKey)),
		key:    strings.Join(r.Header.Values("Idempotency-Key"), ","),
		body:   string(body),
		marked: r.Header.Get("Localsnap-Balancer-Repeats") != "",
	})
	return len(l.copies) == 1
}

func (l *copyLog) take() []receivedCopy {
	l.mu.Lock()
	defer l.mu.Unlock()
	copies := l.copies
	l.copies = nil
	return copies
}

// postRaw sends a request exactly as it is written, and returns the status.
func (f *front) postRaw(target, header, body string) int {
	f.t.Helper()
	conn, err := net.Dial("tcp", f.address)
	if err != nil {
		f.t.Fatal(err)
	}
	defer conn.Close()

	fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n%s\r\n", target, len(body), header)
	fmt.Fprint(conn, body)
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		f.t.Fatalf("%.100s: %v", target, err)
	}
	defer response.Body.Close()
	return response.StatusCode
}

// The first server that receives a request dies without a reply.
func TestBalancerRepeatsOnlySafeRequests(t *testing.T) {
	t.Parallel()
	var log copyLog
	front := fakeServers{serve: func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Connection", "close")
		if log.add(r) {
			panic(http.ErrAbortHandler)
		}
	}}.startBehind(t, balancer.HAProxy)

	const curve = "/SnapshotCloneService"
	for _, c := range []struct{ target, key, body string }{
		{target: curve + "?Action=DeleteFile&File=/v"},
		{target: curve + "?File=%2Fv&Action=DeleteFile"},
		{target: "/" + curve + "?File=/数据#1;Action=x&Action=CancelSnapshot&NoAction=RemoveServer"},
		{target: curve + "?File=" + strings.Repeat("%2F", 10_000) + "&Action=ListFile"},
		{target: curve + "/Flatten?File=/v"},
		{target: "/api/Clone", body: "File=" + strings.Repeat("v", 30_000)},
		{target: "/api/Clone", key: "mine"},
	} {
		var header string
		if c.key != "" {
			header = "idempotency-key: " + c.key + "\r\n"
		}
		status, copies := front.postRaw(c.target, header, c.body), log.take()
		if status != http.StatusOK || len(copies) != 2 {
			t.Errorf("%.100s: status %d after %d copies", c.target, status, len(copies))
			continue
		}

		first, second := copies[0], copies[1]
		if first.server == second.server || second.body != c.body || !second.marked {
			t.Errorf("%.100s: the second copy is %.100v", c.target, second)
		}
		rightKey := first.key == c.key
		if c.key == "" {
			rightKey = idempotency.IsAutomaticKey(first.key)
		}
		if !rightKey || second.key != first.key {
			t.Errorf("%.100s: the keys are %q and %q", c.target, first.key, second.key)
		}
	}

	for _, c := range []struct{ target, header string }{
		{target: curve + "?Action=TransferLeadership"},
		{target: curve + "?Action=ListFile&Action=TransferLeadership"},
		{target: curve + "?Action=TransferLeadership&User=ann&Action=ListFile"},
		{target: curve + "?Action=ListFile&Action"},
		{target: curve + "?Action&User=ann&Action=ListFile"},
		{target: curve + "?Action=ListFile&%41ction=TransferLeadership"},
		{target: curve + "?Action=ListFile&Actio%6E=TransferLeadership"},
		{target: curve + "?Action=ListFile&x=#&Action=TransferLeadership"},
		{target: curve + "?x=1;Action=ListFile&Action=TransferLeadership"},
		{target: curve + "?Action=TransferLeadership&action=ListFile&xAction=ListFile"},
		{target: curve + "?Action=List%46ile"},
		{target: curve + "?Action=ListFiles"},
		{target: curve + "?ListFile"},
		{target: curve + "?Action=ListFile", header: "Localsnap-Query: Action=TransferLeadership\r\n"},
		{target: curve + "/ListFile?Action=TransferLeadership"},
		{target: curve + "/TransferLeadership?Action=ListFile"},
		{target: "/api/TransferLeadership?Action=ListFile"},
		{target: "/api/ListFile/../TransferLeadership"},
		{target: "/api/ListFile#/../TransferLeadership"},
		{target: "/api/TransferLeadership", header: "Idempotency-Key: k\r\nLocalsnap-Balancer-Repeats: true\r\n"},
		{target: "/volumes/ListFile?Action=ListFile"},
	} {
		status, copies := front.postRaw(c.target, c.header, ""), log.take()
		marked := slices.ContainsFunc(copies, func(c receivedCopy) bool { return c.marked })
		if status == http.StatusOK || len(copies) > 1 || marked {
			t.Errorf("%+v: status %d after the copies %+v", c, status, copies)
		}
	}
}

// A server that replies with code -4 has already used the request's deadline.
func TestBalancerRepeatsNoAnsweredRequest(t *testing.T) {
	t.Parallel()
	for _, want := range []int{http.StatusInternalServerError, http.StatusServiceUnavailable} {
		var log copyLog
		front := fakeServers{serve: func(w http.ResponseWriter, r *http.Request) {
			log.add(r)
			w.WriteHeader(want)
		}}.startBehind(t, balancer.HAProxy)

		if status, copies := front.postRaw("/api/DeleteFile", "", ""), log.take(); status != want || len(copies) != 1 {
			t.Errorf("status %d became %d after %d copies", want, status, len(copies))
		}
	}
}

func TestBalancerStopsRepeating(t *testing.T) {
	t.Parallel()
	front := fakeServers{serve: func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }}.startBehind(t, balancer.HAProxy)
	response, err := front.open(front.ctx, "/api/ListFile", http.Header{})
	if err != nil {
		t.Fatal(err)
	}
	checkRetryable(t, response)
}
