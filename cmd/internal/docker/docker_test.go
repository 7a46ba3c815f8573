package docker

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// TestPlugin sends the engine's requests to a plugin with a real cluster and
// fake disks. "make test-containers" uses a real engine.
func TestPlugin(t *testing.T) {
	t.Parallel()
	api, _ := apitest.Cluster(t)
	var used atomic.Bool // whether a container uses db
	machine := &apitest.Machine{API: api, User: "docker", InUse: func(d disk.Disk) bool { return d.Volume == "/docker/db" && used.Load() }}
	var log bytes.Buffer
	t.Cleanup(func() {
		if strings.Contains(log.String(), "VolumeDriver.Get") {
			t.Errorf("the log reports the expected failures of Get:\n%s", log.String())
		}
	})
	p := &Plugin{API: api, User: "docker", Dir: "/docker", Disks: machine, State: t.TempDir(), Log: slog.New(slog.NewTextHandler(&log, nil))}
	socket := filepath.Join(t.TempDir(), "plugin.sock")
	engine, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- p.Serve(ctx, engine) }()
	t.Cleanup(func() {
		cancel()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	http := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}}
	ask := func(method, body string) (r response) {
		t.Helper()
		reply, err := http.Post("http://plugin/"+method, "application/json", bytes.NewReader([]byte(body)))
		if err != nil {
			t.Fatal(err)
		}
		defer reply.Body.Close()
		if err := json.NewDecoder(reply.Body).Decode(&r); err != nil {
			t.Fatal(err)
		}
		return r
	}
	succeeds := func(method, body string) response {
		t.Helper()
		r := ask(method, body)
		if r.Err != "" {
			t.Errorf("%s %s: %s", method, body, r.Err)
		}
		return r
	}
	refused := func(method, body, why string) {
		t.Helper()
		if r := ask(method, body); !strings.Contains(r.Err, why) {
			t.Errorf("%s %s: %q, want %q", method, body, r.Err, why)
		}
	}

	if r := succeeds("Plugin.Activate", ""); !slices.Equal(r.Implements, []string{"VolumeDriver"}) {
		t.Errorf("Implements = %q, want VolumeDriver", r.Implements)
	}
	if r := succeeds("VolumeDriver.List", "{}"); len(r.Volumes) > 0 {
		t.Errorf("initial List = %v, want no volumes", r.Volumes)
	}
	refused("VolumeDriver.Get", `{"Name":"db"}`, "no such volume")
	refused("VolumeDriver.Create", `{"Name":"db","Opts":{"size":"10"}}`, "10G")
	refused("VolumeDriver.Create", `{"Name":"db","Opts":{"color":"red"}}`, `unknown option "color"`)
	refused("VolumeDriver.Create", `{"Name":"../db"}`, "invalid volume name")
	succeeds("VolumeDriver.Create", `{"Name":"db","Opts":{"size":"2G","fs":"xfs"}}`)
	succeeds("VolumeDriver.Create", `{"Name":"db","Opts":{"size":"2G","fs":"xfs"}}`)

	testImageOption(t, p, succeeds, refused)

	// The draft of an interrupted Create is not listed and does not block a retry.
	if err := api.CreateFile(t.Context(), client.CreateFileRequest{User: "docker", File: "/docker/.new", Size: 1}); err != nil {
		t.Fatal(err)
	}
	succeeds("VolumeDriver.Create", `{"Name":"new","Opts":{"size":"2.5G","pool":"default"}}`)
	if err := p.format(t.Context(), options{size: 1 << 30, fs: "xfs"}, p.draft("again"), ""); err != nil {
		t.Fatal(err)
	}
	succeeds("VolumeDriver.Create", `{"Name":"again","Opts":{"size":"1G","fs":"btrfs"}}`)
	succeeds("VolumeDriver.Create", `{"Name":"copy","Opts":{"from":"/docker/db","size":"4G"}}`)
	refused("VolumeDriver.Create", `{"Name":"less","Opts":{"from":"/docker/db","size":"1G"}}`, "smaller than the source")

	refused("VolumeDriver.Create", `{"Name":"fast","Opts":{"pool":"nvme"}}`, "nvme")
	refused("VolumeDriver.Create", `{"Name":"fast","Opts":{"from":"/docker/db","pool":"nvme"}}`, "nvme")

	// A rejected Create leaves no draft, and a repeated Remove succeeds.
	refused("VolumeDriver.Create", `{"Name":"huge","Opts":{"from":"/docker/db","size":"999T"}}`, "to 20 TiB")
	if _, err := api.ListFile(t.Context(), client.ListFileRequest{User: "docker", File: p.draft("huge")}); !client.Refused(err, client.NotExist) {
		t.Errorf("draft of a rejected clone: got %v, want NotExist", err)
	}
	succeeds("VolumeDriver.Remove", `{"Name":"huge"}`)

	var names []string
	for _, v := range succeeds("VolumeDriver.List", "{}").Volumes {
		names = append(names, v.Name)
	}
	if !slices.Equal(names, []string{"again", "copy", "db", "new"}) {
		t.Errorf("List = %q, want again, copy, db and new", names)
	}
	succeeds("VolumeDriver.Create", `{"Name":"exact","Opts":{"from":"/docker/db","size":"2.5G","exact":"true"}}`)
	for name, size := range map[string]string{"db": "2 GiB", "new": "3 GiB", "exact": "2.5 GiB", "copy": "4 GiB"} {
		if v := succeeds("VolumeDriver.Get", `{"Name":"`+name+`"}`).Volume; v == nil || v.Status["size"] != size || v.Status["pool"] != "default" {
			t.Errorf("Get %s = %+v, want size %s", name, v, size)
		}
	}

	// A volume stays mounted until its last container unmounts it.
	lost := filepath.Join(p.mountpoint("db"), "lost+found")
	if err := os.MkdirAll(lost, 0o700); err != nil {
		t.Fatal(err)
	}
	at := succeeds("VolumeDriver.Mount", `{"Name":"db","ID":"1"}`).Mountpoint
	if _, err := os.Stat(lost); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a new volume is not empty: %v", err)
	}
	succeeds("VolumeDriver.Mount", `{"Name":"db","ID":"2"}`)
	succeeds("VolumeDriver.Unmount", `{"Name":"db","ID":"1"}`)
	if got := succeeds("VolumeDriver.Path", `{"Name":"db"}`).Mountpoint; got != at || at != p.mountpoint("db") {
		t.Errorf("mounted at %q, then at %q", at, got)
	}
	succeeds("VolumeDriver.Unmount", `{"Name":"db","ID":"2"}`)
	if disks := machine.Names(); len(disks) > 0 {
		t.Errorf("%q are still attached", disks)
	}

	// An engine that was killed never unmounts. The volume is detached once it is unused.
	succeeds("VolumeDriver.Mount", `{"Name":"db","ID":"3"}`)
	if err := p.writeMounts("db", mounts{"3": time.Now().Add(-2 * startGrace)}); err != nil {
		t.Fatal(err)
	}
	for _, inUse := range []bool{true, false} {
		used.Store(inUse)
		err := p.detachIfUnused(t.Context(), "db")
		if err != nil || len(machine.Names()) > 0 != inUse {
			t.Errorf("in use: %t, attached: %q, %v", inUse, machine.Names(), err)
		}
	}

	db := client.ProtectFileRequest{File: "/docker/db"}
	if err := api.ProtectFile(ctx, db); err != nil {
		t.Fatal(err)
	}
	refused("VolumeDriver.Remove", `{"Name":"db"}`, "/docker/db is protected")
	if err := api.UnprotectFile(ctx, db); err != nil {
		t.Fatal(err)
	}

	for _, name := range names {
		succeeds("VolumeDriver.Remove", `{"Name":"`+name+`"}`)
	}
	refused("VolumeDriver.Get", `{"Name":"db"}`, "no such volume")
}

// testImageOption creates a volume from another user's image, and removes it again.
func testImageOption(t *testing.T, p *Plugin, succeeds func(method, body string) response, refused func(method, body, why string)) {
	ctx, api := t.Context(), p.API
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(api.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/golden", Size: 2}))
	refused("VolumeDriver.Create", `{"Name":"job","Opts":{"image":"/golden"}}`, "no snapshot that is shared")
	_, err := api.EnableImages(ctx, client.EnableImagesRequest{User: "ann", File: "/golden", Name: "v1"})
	must(err)
	must(api.ShareSnapshot(ctx, client.ShareSnapshotRequest{User: "ann", File: "/golden", Name: "v1", With: []string{p.User}}))

	refused("VolumeDriver.Create", `{"Name":"job","Opts":{"image":"/golden@v1"}}`, "use from")
	refused("VolumeDriver.Create", `{"Name":"job","Opts":{"image":"/golden","fs":"xfs"}}`, "cannot be combined")
	refused("VolumeDriver.Create", `{"Name":"job","Opts":{"image":"/golden","size":"1G"}}`, "smaller than the source")
	refused("VolumeDriver.Create", `{"Name":"job","Opts":{"image":"/golden","encrypted":"true"}}`, "encrypt")
	succeeds("VolumeDriver.Create", `{"Name":"job","Opts":{"image":"/golden","size":"3G"}}`)

	created, err := p.lookup(ctx, "job", requestTimeout)
	must(err)
	must(p.flattenClones(ctx, []client.FileInfo{created})) // as at the plugin's next start
	f, err := p.lookup(ctx, "job", requestTimeout)
	if err != nil || f.Status != client.Unflattened || f.FileLength != 3<<30 || f.Expires != 0 {
		t.Errorf("the clone is %+v, %v", f, err)
	}
	succeeds("VolumeDriver.Remove", `{"Name":"job"}`)
}
