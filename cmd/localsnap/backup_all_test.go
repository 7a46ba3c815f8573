package main

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// After a metadata restore with only empty chunkservers, doctor names the way out, and backups and
// restores fail at once instead of blocking.
func TestRestoreWithoutReplicas(t *testing.T) {
	if tier.Short() {
		t.Skip("starts two clusters")
	}
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	dir, port := t.TempDir(), freePorts(t)
	servers := []address.Server{{HostPort: address.Loopback(port)}}
	members := []address.Member{{ID: "s1", At: servers[0]}}
	o := &administrator{t: t, ctx: ctx, noRoles: "--data=" + t.TempDir(), flags: []string{"--user=root", "--servers=" + servers[0].String()}}
	start := func(name string, chunkservers int) (stop []func()) {
		stop = append(stop, launch.Run(t, (&role.Server{ID: "s1", Members: members, Dir: filepath.Join(dir, name)}).Run))
		for i := range chunkservers {
			c := role.Chunkserver{Dir: filepath.Join(dir, fmt.Sprint(name, i)), Listen: address.Loopback(port + 30 + i), Servers: servers, Store: smallStore}
			stop = append(stop, launch.Run(t, c.Run))
		}
		return stop
	}
	stop := start("lost", 3)
	o.run("copyset", "list", "--wait")
	o.run("volume", "create", "/v", "1G")
	// The volume is empty, so its backup needs no gateway.
	repository, gateway, metadata := t.TempDir(), "--gateway="+filepath.Join(dir, "none"), filepath.Join(dir, "metadata")
	o.run("backup", "create", "--all", repository, "--init", gateway)
	o.run("cluster", "backup", metadata)
	for _, end := range stop {
		end()
	}
	o.run("cluster", "restore", metadata, "--data", filepath.Join(dir, "restored"), "--id=s1", "--server=s1="+servers[0].String())
	start("restored", 1)
	o.awaitAdvice("localsnap backup restore --all REPOSITORY")
	expectFailure := func(want string, args ...string) {
		var stderr strings.Builder
		code := execute(ctx, slices.Concat([]string{"backup"}, args, []string{gateway}, o.flags), io.Discard, &stderr)
		if code != exitFailed || !strings.Contains(stderr.String(), want) {
			t.Errorf("backup %v: exit code %d: %s", args, code, &stderr)
		}
	}
	const noReplicas = "has found no replicas"
	expectFailure(noReplicas, "restore", "--all", repository)
	expectFailure(noReplicas, "restore", repository, "/v", "/v")

	expectFailure("accept-access", "create", "--all", repository)
	o.run("cluster", "accept-access", "--yes")
	expectFailure(noReplicas, "create", "--all", repository)
}
