package client

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
)

// A fakeDirectory serves GetCaller, ListFile and DeleteFile. Before format 11, it ignores After.
type fakeDirectory struct {
	format uint64
	mu     sync.Mutex
	paths  []string
	others int // requests for other actions than GetCaller
}

func (d *fakeDirectory) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	d.mu.Lock()
	defer d.mu.Unlock()
	done := Reply{Message: OK.Message()}
	if r.FormValue("Action") == "GetCaller" {
		json.NewEncoder(w).Encode(CallerReply{Reply: done, Format: d.format})
		return
	}

	d.others++
	d.paths = slices.DeleteFunc(d.paths, func(path string) bool { return path == r.FormValue("File") })
	offset, _ := strconv.Atoi(r.FormValue("Offset"))
	limit, _ := strconv.Atoi(r.FormValue("Limit"))
	before, _ := slices.BinarySearch(d.paths, r.FormValue("After")+"\x00")
	offset += before

	reply := FilesReply{Reply: done}
	for _, path := range d.paths[min(offset, len(d.paths)):min(offset+limit, len(d.paths))] {
		reply.FileInfos = append(reply.FileInfos, FileInfo{File: path})
	}
	json.NewEncoder(w).Encode(reply)
}

func (d *fakeDirectory) client(t *testing.T) *Client {
	server := httptest.NewServer(d)
	t.Cleanup(server.Close)
	return New(server.URL)
}

func TestDeleteWhileIterating(t *testing.T) {
	t.Parallel()
	const format = 15
	d := &fakeDirectory{format: format}
	for i := range 2500 {
		d.paths = append(d.paths, fmt.Sprintf("/%04d", i))
	}
	c, want := d.client(t), slices.Clone(d.paths)

	var got []string
	for f, err := range c.Files(t.Context(), "ann", "/") {
		if err == nil && len(got)%10 == 0 {
			err = c.DeleteFile(t.Context(), DeleteFileRequest{File: f.File})
		}
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, f.File)
	}
	if !slices.Equal(got, want) {
		t.Errorf("format %d: got %d of %d volumes", format, len(got), len(want))
	}
}

func TestNewParametersNeedTheirFormat(t *testing.T) {
	t.Parallel()
	d := &fakeDirectory{format: 10}
	c := d.client(t)
	for _, request := range []any{
		CloneRequest{Label: "l"}, CloneRequest{ExpiresIn: 1}, DeleteFileRequest{Permanent: true}, DeleteSnapshotRequest{Deferred: true},
		ListFileRequest{After: "/a"}, ChildrenRequest{Limit: 1}, ListLabeledRequest{Label: "l"}, SetExpiryRequest{ExpiresIn: 1},
	} {
		if err := c.do(t.Context(), "Any", request, new(Reply)); !Refused(err, NotSupported) || d.others > 0 {
			t.Errorf("%#v: %v, after %d requests", request, err, d.others)
		}
	}

	d.format = 16
	for _, request := range []CloneRequest{{Size: 1}, {Bytes: 1}, {Every: 1}, {Keep: "1"}, {At: "02:00"}} {
		if _, err := c.Clone(t.Context(), request); !Refused(err, NotSupported) || d.others > 0 {
			t.Errorf("%#v: %v, after %d requests", request, err, d.others)
		}
	}

	d.format = 11
	if _, err := c.Clone(t.Context(), CloneRequest{Label: "l"}); err != nil {
		t.Errorf("after the upgrade: %v", err)
	}
}

func TestConcurrentCallersKeepTheirConnections(t *testing.T) {
	t.Parallel()
	const callers = 16
	var connections, arrived atomic.Int32
	rounds := [2]chan struct{}{make(chan struct{}), make(chan struct{})}
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		n := arrived.Add(1)
		complete := rounds[(n-1)/callers]
		if n%callers == 0 {
			close(complete)
		}
		<-complete
		json.NewEncoder(w).Encode(Reply{Message: OK.Message()})
	}))
	server.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			connections.Add(1)
		}
	}
	server.Start()
	defer server.Close()

	c := New(server.URL)
	for range rounds {
		var calls sync.WaitGroup
		for range callers {
			calls.Go(func() { c.CreateDir(t.Context(), CreateDirRequest{}) })
		}
		calls.Wait()
	}
	if n := connections.Load(); n != callers {
		t.Errorf("%d callers have used %d connections", callers, n)
	}
}
