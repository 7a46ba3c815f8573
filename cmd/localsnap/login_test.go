package main

import (
	"io"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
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
