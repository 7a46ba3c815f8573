package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/goleak"

	poll "github.com/localsnap/localsnap/internal/sleep"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// peer is a server that sends canned replies in order, and then repeats
// the last one.
type peer struct {
	*httptest.Server
	mu       sync.Mutex
	answers  []answer
	requests []*http.Request
}

type answer struct {
	status int
	body   string
}

var (
	done     = answer{200, `{"Code":"0","Message":"Exec success.","RequestId":"r"}`}
	refused  = answer{500, `{"Code":"-8","Message":"File not exist.","RequestId":"r","Detail":"no /v"}`}
	stopping = answer{500, `{"Code":"-4","Message":"Service is stop","RequestId":"r","Detail":"stopping"}`}
	gateway  = answer{502, `<html>Bad Gateway</html>`}
	cutOff   = answer{0, `{"Code":"0","Mess`}
)

func newPeer(t *testing.T, answers ...answer) *peer {
	p := &peer{answers: answers}
	p.Server = httptest.NewServer(p)
	t.Cleanup(p.Close)
	return p
}

func (p *peer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	a := p.answers[min(len(p.requests), len(p.answers)-1)]
	p.requests = append(p.requests, r)
	p.mu.Unlock()
	if a == cutOff {
		w.Header().Set("Content-Length", "1000")
		fmt.Fprint(w, a.body)
		return
	}
	if a.status == http.StatusFound {
		w.Header().Set("Location", "/elsewhere")
	}
	w.WriteHeader(a.status)
	fmt.Fprint(w, a.body)
}

func (p *peer) asked() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.requests)
}

// newClient returns a client that leaves no connections behind.
func newClient(t *testing.T, servers ...string) *Client {
	c := New(servers...)
	t.Cleanup(c.HTTP.CloseIdleConnections)
	return c
}

// closedPort is an address at which nothing ever listens. A port that was free a
// moment ago could belong to another test by now.
const closedPort = "127.0.0.1:1"

func TestRetriesUntilReply(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		first, second []answer
		asked         [2]int
	}{
		"at once":           {[]answer{done}, []answer{done}, [2]int{1, 0}},
		"the other":         {[]answer{stopping}, []answer{done}, [2]int{1, 1}},
		"a load balancer":   {[]answer{gateway}, []answer{done}, [2]int{1, 1}},
		"a reply cut off":   {[]answer{cutOff}, []answer{done}, [2]int{1, 1}},
		"after a while":     {[]answer{stopping, stopping, done}, []answer{stopping}, [2]int{3, 2}},
		"not what is wrong": {[]answer{refused}, []answer{done}, [2]int{1, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			first, second := newPeer(t, c.first...), newPeer(t, c.second...)
			err := newClient(t, first.URL, second.URL).DeleteFile(t.Context(), DeleteFileRequest{User: "ann", File: "/v"})
			if wrong := c.first[0] == refused; (err != nil) != wrong {
				t.Errorf("error: %v", err)
			}
			if asked := [2]int{first.asked(), second.asked()}; asked != c.asked {
				t.Errorf("the servers were asked %v times, want %v", asked, c.asked)
			}
		})
	}
}

func TestStaysWithTheServerThatAnswered(t *testing.T) {
	t.Parallel()
	dead, alive := closedPort, newPeer(t, done)
	c := newClient(t, dead, strings.TrimPrefix(alive.URL, "http://")+"/")
	for range 3 {
		if err := c.DeleteFile(t.Context(), DeleteFileRequest{User: "ann", File: "/v"}); err != nil {
			t.Fatal(err)
		}
	}
	if c.current.Load() != 1 || alive.asked() != 3 {
		t.Errorf("server %d, asked %d times", c.current.Load(), alive.asked())
	}
}

func TestRefusalsAreTyped(t *testing.T) {
	t.Parallel()
	_, err := newClient(t, newPeer(t, refused).URL).CreateSnapshot(t.Context(), CreateSnapshotRequest{})
	var e *Error
	if !errors.As(err, &e) {
		t.Fatal(err)
	}
	if diff := cmp.Diff(&Error{Code: NotExist, Message: "File not exist.", Detail: "no /v", RequestID: "r"}, e); diff != "" {
		t.Error(diff)
	}
	if want := "CreateSnapshot: File not exist. (-8): no /v"; err.Error() != want {
		t.Errorf("%q, want %q", err, want)
	}
}

func TestNotAServer(t *testing.T) {
	t.Parallel()
	for name, a := range map[string]answer{
		"other JSON": {200, `{"hello":"world"}`},
		"a list":     {200, `[]`},
		"not found":  {404, `404 page not found`},
		"a redirect": {302, ``},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newPeer(t, a)
			err := newClient(t, p.URL).Flatten(t.Context(), FlattenRequest{User: "ann", File: "/v"})
			if err == nil || !strings.Contains(err.Error(), "not a localsnap API server") || p.asked() != 1 {
				t.Errorf("asked %d times: %v", p.asked(), err)
			}
		})
	}
	if err := New().Flatten(t.Context(), FlattenRequest{}); err == nil {
		t.Error("no server answered")
	}
	if err := New("http://[").Flatten(t.Context(), FlattenRequest{}); err == nil {
		t.Error("a server without an address answered")
	}
}

// TLS to a plain HTTP port fails immediately.
func TestUnsecuredServer(t *testing.T) {
	t.Parallel()
	p := newPeer(t, done)
	err := newClient(t, strings.Replace(p.URL, "http", "https", 1)).Flatten(t.Context(), FlattenRequest{User: "ann", File: "/v"})
	if err == nil || !strings.Contains(err.Error(), "does not use TLS") {
		t.Errorf("error %v", err)
	}
}

// When the context ends, the error reports both its cause and the failure of the last
// attempt.
func TestContextEndsRetries(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	p := newPeer(t, stopping)
	go func() {
		poll.Until(ctx, time.Millisecond, func() (bool, error) { return p.asked() >= 3, nil }) // so that two have been answered
		cancel()
	}()
	err := newClient(t, p.URL, p.URL).Flatten(ctx, FlattenRequest{User: "ann", File: "/v"})
	var e *Error
	if !errors.Is(err, context.Canceled) || !errors.As(err, &e) || e.Code != Stopped {
		t.Errorf("error: %v", err)
	}
	ended, end := context.WithCancel(t.Context())
	end()
	if err := newClient(t, p.URL).Flatten(ended, FlattenRequest{}); !errors.Is(err, context.Canceled) {
		t.Errorf("error: %v", err)
	}
}

// All attempts of one request carry the same ID, and each request has its own.
func TestRequestID(t *testing.T) {
	t.Parallel()
	p := newPeer(t, gateway, gateway, done)
	c := newClient(t, p.URL)
	for range 2 {
		if err := c.Flatten(t.Context(), FlattenRequest{User: "ann", File: "/v"}); err != nil {
			t.Fatal(err)
		}
	}
	var ids []string
	for _, r := range p.requests {
		ids = append(ids, r.Header.Get("X-Request-Id"))
	}
	if len(ids) != 4 || ids[0] == "" || ids[0] != ids[1] || ids[1] != ids[2] || ids[2] == ids[3] {
		t.Errorf("ids: %q", ids)
	}
}

func TestRepliesAreDecoded(t *testing.T) {
	t.Parallel()
	// The first try leaves nothing behind.
	c := newClient(t, newPeer(t, stopping, answer{200, `{"Code":"0","Message":"Exec success.","RequestId":"r","TotalCount":7,"TaskInfos":[
		{"UUID":"u","User":"ann","File":"/c","Src":"s","TaskType":1,"TaskStatus":7,"Time":1700000000000001,"IsLazy":true,"FileType":1,"NextStep":0,"Progress":5}]}`}).URL)
	got, err := c.GetCloneTasks(t.Context(), CloneTasksRequest{User: "ann"})
	if err != nil {
		t.Fatal(err)
	}
	want := TasksReply{Reply{Code: OK, Message: "Exec success.", RequestID: "r"}, 7, []TaskInfo{{
		UUID: "u", User: "ann", File: "/c", Src: "s", TaskType: TaskRecover, TaskStatus: TaskMetaInstalled,
		Time: 1700000000000001, IsLazy: true, FileType: FromSnapshot, Progress: 5,
	}}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestEncode(t *testing.T) {
	t.Parallel()
	zero, deleting := SnapshotDone, SnapshotDeleting
	for want, request := range map[string]any{
		"User=ann&File=%2Fa%20b%2B%26%3D%E5%8D%B7&Size=18446744073709551615": ExtendRequest{
			User: "ann", File: "/a b+&=卷", Size: 1<<64 - 1},
		"User=ann&Dir=%2F&Limit=5&Offset=10": ListFileRequest{User: "ann", Dir: "/", Page: Page{5, 10}},
		"User=ann&File=%2Fv&Name=s&Readonly=true&Destination=%2Fc": CloneRequest{
			User: "ann", File: "/v", Name: "s", Readonly: true, Destination: "/c"},
		"Readonly=false&Source=%2Fv&Lazy=false":       CloneRequest{Source: "/v"},
		"Readonly=false&Source=%2Fv&Lazy=true":        CloneRequest{Source: "/v", Lazy: true},
		"Status=0&Made=false&Offset=0":                SnapshotListRequest{Status: &zero},
		"Status=2&Made=false&Limit=1&Offset=0":        SnapshotListRequest{Status: &deleting, Page: Page{Limit: 1}},
		"Snapshot.1=%2Fa%40s&Snapshot.2=%2Fb%40s":     CreateSnapshotsRequest{Snapshot: []string{"/a@s", "/b@s"}},
		"Size=0&StripeUnit=1&StripeCount=0&PoolSet=p": CreateFileRequest{StripeUnit: 1, PoolSet: "p"},
		"ID=0&Lost=true":                              RemoveChunkserverRequest{Lost: true},
		"For=ann&Used=0":                              SetQuotaRequest{For: "ann", Used: new(uint64)}, // Size=0 would remove the size quota
	} {
		if got := encode("A", request); got != "Action=A&Version=1.5&"+want {
			t.Errorf("%+v is %s, want %s", request, got, want)
		}
	}
}

// Remove waits for a flatten to finish, but not for an attached volume.
func TestRemoveWaitsForFlattening(t *testing.T) {
	t.Parallel()
	occupied := answer{500, `{"Code":"-23","Message":"File is occuiped","RequestId":"r"}`}
	status := func(s FileStatus) answer {
		return answer{200, fmt.Sprintf(`{"Code":"0","Message":"Exec success.","RequestId":"r","FileInfos":[{"File":"/v","Status":%d}]}`, s)}
	}
	for _, test := range []struct {
		answers []answer
		refused bool
	}{
		{[]answer{status(Flattening), occupied, status(FileDone), done}, false},
		{[]answer{status(Flattening), occupied, status(Flattening), status(Flattening), status(FileDone), done}, false},
		{[]answer{status(FileDone), occupied}, true},
	} {
		p := newPeer(t, test.answers...)
		err := newClient(t, p.URL).Remove(t.Context(), DeleteFileRequest{File: "/v"})
		if Refused(err, Occupied) != test.refused || err != nil != test.refused || p.asked() != len(test.answers) {
			t.Errorf("%v after %d requests, want %d", err, p.asked(), len(test.answers))
		}
	}
}
