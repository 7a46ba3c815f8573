package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A program uses the invitation and the login that the commands have made, as the comment of package client shows.
func TestProgramOpensInvitationAndLogin(t *testing.T) {
	tier.Full(t)
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	ctx := t.Context()
	anonymous, _ := apitest.Cluster(t)

	var invitation strings.Builder
	mustSucceed(t, run(ctx, []string{"token", "create", "ann", "--invite", "--force", "--servers", anonymous.URLs()[0]}, &invitation, io.Discard))
	invited, err := client.Open(invitation.String())
	mustSucceed(t, err)
	defer invited.HTTP.CloseIdleConnections()

	mustSucceed(t, invited.CreateFile(ctx, client.CreateFileRequest{File: "/db", Size: 1}))
	_, err = invited.CreateSnapshot(ctx, client.CreateSnapshotRequest{File: "/db", Name: "monday"})
	mustSucceed(t, err)
	_, err = invited.Clone(ctx, client.CloneRequest{File: "/db", Name: "monday", Destination: "/staging"})
	mustSucceed(t, err)

	mustSucceed(t, run(ctx, []string{"login", invitation.String()}, io.Discard, io.Discard))
	c, err := client.OpenLogin()
	mustSucceed(t, err)
	defer c.HTTP.CloseIdleConnections()

	mustSucceed(t, c.Flatten(ctx, client.FlattenRequest{File: "/staging"}))
	mustSucceed(t, c.WaitForFlatten(ctx, client.WaitForFlattenRequest{File: "/staging"}))
	mustSucceed(t, c.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{File: "/db", Name: "monday"}))
	mustSucceed(t, c.DeleteFile(ctx, client.DeleteFileRequest{File: "/db"}))

	left, err := c.ListFile(ctx, client.ListFileRequest{File: "/staging"})
	mustSucceed(t, err)
	if f := left.FileInfos[0]; f.User != "ann" || f.Status != client.FileDone {
		t.Errorf("the clone is %+v", f)
	}
}

func TestRootsLoginOnANodeMustTakeEffect(t *testing.T) {
	testneed.Root(t)
	t.Parallel()
	invited := &access{Servers: []address.Server{{HostPort: address.Loopback(1)}}}
	here := setup.Dirs{ConfigDir: t.TempDir(), DataDir: t.TempDir()}
	expect := func(scene, cluster string, refused bool) {
		t.Helper()
		err := checkLoginIsUsed(t.Context(), here, invited, cluster)
		if namesWayIn := strings.Contains(fmt.Sprint(err), "--servers 127.0.0.1:1 "); namesWayIn != refused || !refused && err != nil {
			t.Errorf("%s: %v", scene, err)
		}
	}
	expect("on a machine without a cluster", "other", false)

	mustSucceed(t, os.Mkdir(filepath.Dir(here.ServerSocket()), 0o700))
	expect("while the node's server is down", "other", true)

	socket, err := net.Listen("unix", here.ServerSocket())
	mustSucceed(t, err)
	node := &httptest.Server{Listener: socket, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(client.CallerReply{Reply: client.Reply{Message: "well"}, Cluster: "own"})
	})}}
	node.Start()
	defer node.Close()
	expect("to another cluster", "other", true)
	expect("to the node's cluster, at another address", "own", false)
}
