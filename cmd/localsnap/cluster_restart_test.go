package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestWarnOfOutdated(t *testing.T) {
	var got strings.Builder
	warnOfOutdated(&got, client.Node{Name: "m1"})
	warnOfOutdated(&got, client.Node{Name: "m2", Outdated: []string{"localsnap-disks.service", "a; b"}})
	const want = `warning: localsnap-disks.service on m2 still runs the old version: run systemctl restart localsnap-disks.service there
warning: a; b on m2 still runs the old version: run systemctl restart 'a; b' there
`
	if got.String() != want {
		t.Errorf("got\n%swant\n%s", &got, want)
	}
}

// A cluster of the last release keeps its older format while a server is down or old.
func TestRestartRefusesAnUnfinishedUpgrade(t *testing.T) {
	t.Parallel()
	const last, old = `[{"ID":"1","Version":"0.14.0"}]`, `[{"ID":"1","Version":"0.13.0"}]`
	for _, c := range []struct {
		format                    int
		servers, drives, gateways string
		want                      string
	}{
		{16, last, `[]`, last, "has format 16"},
		{16, old, `[]`, last, "server 1 of version 0.13.0"},
		{17, last, `[{"Address":"m2:5585","Version":"0.13.0"}]`, last, "drive at m2:5585 of version 0.13.0"},
		{17, last, `[]`, old, "gateway at the leader's machine of version 0.13.0"},
		{17, last, `[{"Version":"0.14.0"}]`, last, "the restart was asked for"},
	} {
		leader := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Get("Action") == "RestartCluster" {
				io.WriteString(w, `{"Code":"-9","Message":"no","Detail":"the restart was asked for"}`)
				return
			}
			fmt.Fprintf(w, `{"Code":"0","Message":"ok","Format":%d,"Servers":%s,"Chunkservers":%s,"Gateways":%s}`, c.format, c.servers, c.drives, c.gateways)
		}))

		var errs strings.Builder
		code := execute(t.Context(), []string{"cluster", "restart", "--servers", leader.Listener.Addr().String()}, io.Discard, &errs)
		leader.Close()
		if code != 1 || !strings.Contains(errs.String(), c.want) {
			t.Errorf("exit code %d with %q, want %q", code, &errs, c.want)
		}
	}
}
