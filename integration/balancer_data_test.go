package integration

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/volumeio"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A program writes through the balancer while each server is killed in turn. curl then resumes a download of the result.
func TestDataRoutesBehindABalancer(t *testing.T) {
	tier.Long(t) // kills three servers
	need(t, "curl")
	eachBalancer(t, testDataRoutesBehindABalancer)
}

func testDataRoutesBehindABalancer(t *testing.T, kind balancer.Kind) {
	const part = 4 << 20
	ctx, r := testContext(t, 2*time.Minute), startRoles(t)
	front := r.startBalancerOf(kind)
	api, options := client.New(front), volumeio.Options{User: "ci", File: "/v"}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	r.awaitLabels(ctx, api)
	check(api.CreateFile(ctx, client.CreateFileRequest{User: "ci", File: "/v", Bytes: apiServers * part}))
	if _, err := volumeio.Open(ctx, api, options); !strings.Contains(fmt.Sprint(err), "token create --data") {
		t.Fatalf("a cluster without authentication replies %v", err)
	}

	_, err := run(ctx, r.dir, "sh", "-c", `"$0" token create ci --data --servers "$1" >token`, binary, front)
	check(err)
	token, err := os.ReadFile(filepath.Join(r.dir, "token"))
	check(err)
	api.Token = strings.TrimSpace(string(token))
	v, err := volumeio.Open(ctx, api, options)
	check(err)
	defer v.Close()

	var want []byte
	for i := range r.servers {
		data := bytes.Repeat([]byte{byte(i + 1)}, part)
		want = append(want, data...)
		var writer errgroup.Group
		writer.Go(func() error {
			_, err := v.WriteAt(data, int64(i*part))
			return err
		})

		r.servers[i].Kill()
		check(writer.Wait())
		r.startServer(i)
		r.awaitServer(i)
	}
	check(v.Close())

	id, err := api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ci", File: "/v", Name: "s"})
	check(err)
	check(os.WriteFile(filepath.Join(r.dir, "header"), []byte("Authorization: Bearer "+api.Token), 0o600))
	_, failed := run(ctx, r.dir, "sh", "-ec", `get="curl -fsS --retry 5 -H @header $0"; $get | head -c 5000001 >image; $get -C - -o image`,
		"http://"+front+"/data/snapshots/"+id)
	got, err := os.ReadFile(filepath.Join(r.dir, "image"))
	check(errors.Join(failed, err))
	if !bytes.Equal(got, want) {
		t.Errorf("the image has %d bytes, and differs from what was written", len(got))
	}
}
