package transfer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestImages(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, gateway := apitest.Cluster(t)
	process := &mortal{RoundTripper: api.HTTP.Transport, kill: runtime.Goexit}
	api.HTTP.Transport = process
	c := &Cluster{API: api, User: "ann", Gateway: nbd.Client{Address: gateway}, Patience: time.Minute, Log: slog.New(slog.DiscardHandler),
		Frozen: func(_ context.Context, _ string, take func() error) error { return take() }}
	ctx := t.Context()
	must := func(t *testing.T, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// fill writes one block, and another after growing the volume.
	data := bytes.Repeat([]byte("data"), 1024)
	fill := func(d *Disk) error {
		return errors.Join(d.WriteAt(ctx, data, 0), d.Grow(ctx, 1<<30+4096), d.WriteAt(ctx, data, 1<<30))
	}
	// complete reports whether the volume can be opened. It then must have all the data.
	complete := func(t *testing.T, volume string) bool {
		t.Helper()
		r, err := c.Gateway.Open(ctx, volume)
		if err != nil {
			t.Log(err) // an incomplete volume is refused too, so only a failed test shows this
			return false
		}
		defer r.Close(true)
		if got, err := r.Read(ctx, 1<<30, 4096); err != nil || !bytes.Equal(got, data) {
			t.Errorf("%s can be opened, but is incomplete (error: %v)", volume, err)
		}
		return true
	}
	list := func(t *testing.T, dir string) []client.FileInfo {
		t.Helper()
		found, err := api.ListFile(ctx, client.ListFileRequest{User: "ann", Dir: dir, Page: client.Page{Limit: 100}})
		must(t, err)
		return found.FileInfos
	}

	t.Run("import killed after each request", func(t *testing.T) {
		if tier.Short() {
			t.Skip("imports twenty times")
		}
		must(t, api.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: "/killed"}))
		runs := 0
		for killed := true; killed; {
			runs++
			o := ImportOptions{Volume: fmt.Sprint("/killed/", runs), Source: "image"}
			process.left = runs
			ended := make(chan error, 1)
			go func() { defer close(ended); ended <- c.Import(ctx, o, fill) }()
			select {
			case err := <-ended:
				must(t, err)
			case <-time.After(2 * time.Minute):
				t.Fatal("the import hangs")
			}
			killed, process.left = process.left == 0, 0
			if complete(t, o.Volume) {
				continue
			}
			if err := c.Import(ctx, o, fill); err != nil && !strings.Contains(err.Error(), "is now usable") || !complete(t, o.Volume) {
				t.Fatalf("repeated after request %d: %v", runs, err)
			}
		}
		if left, trash := list(t, "/killed"), list(t, "/RecycleBin"); runs < 8 || len(left) != runs || len(trash) > 0 {
			t.Errorf("%d imports left %v, and %v in the recycle bin", runs, left, trash)
		}
	})

	t.Run("failed import", func(t *testing.T) {
		must(t, api.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: "/failed"}))
		failure := errors.New("bad image")
		err := c.Import(ctx, ImportOptions{Volume: "/failed/a"}, func(d *Disk) error { return errors.Join(fill(d), failure) })
		if left := append(list(t, "/failed"), list(t, "/RecycleBin")...); !errors.Is(err, failure) || len(left) > 0 {
			t.Errorf("Import returned %v and left %v", err, left)
		}
	})

	// The first import neither completes nor deletes the volume of the one that has replaced it.
	t.Run("replaced import", func(t *testing.T) {
		o := ImportOptions{Volume: "/replaced"}
		err := c.Import(ctx, o, func(d *Disk) error {
			must(t, c.Import(ctx, o, fill))
			return d.WriteAt(ctx, make([]byte, 4096), 0)
		})
		if err == nil || !complete(t, o.Volume) {
			t.Errorf("the replaced import returned %v", err)
		}
		if err := c.Import(ctx, o, fill); err == nil || !strings.Contains(err.Error(), "already exists") {
			t.Errorf("import to an existing volume: %v", err)
		}
	})

	// An export deletes its snapshot and those that killed exports have left, but no others.
	t.Run("export", func(t *testing.T) {
		must(t, c.Import(ctx, ImportOptions{Volume: "/db"}, fill))
		for name, by := range map[string]client.Maker{"export-killed": client.ByBackup, "export-mine": client.ByUser} {
			_, err := api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ann", File: "/db", Name: name, MadeBy: by})
			must(t, err)
		}
		must(t, c.Export(ctx, "/db", "", func(d *Disk) error {
			must(t, c.Export(ctx, "/db", "", func(*Disk) error { return nil }))
			got := make([]byte, len(data))
			if err := d.ReadAt(ctx, got, 1<<30); err != nil || !bytes.Equal(got, data) || d.Size() != 2<<30 {
				t.Errorf("the snapshot of %d bytes differs (error: %v)", d.Size(), err)
			}
			return nil
		}))
		must(t, c.Export(ctx, "/db", "export-mine", func(*Disk) error { return nil }))
		found, err := api.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: "ann", File: "/db", Made: true})
		must(t, err)
		var left []string
		for _, s := range found.Snapshots {
			if s.Status == client.SnapshotDone {
				left = append(left, fmt.Sprint(s.Name, " ", len(s.Holds)))
			}
		}
		if fmt.Sprint(left) != "[export-mine 0]" {
			t.Errorf("snapshots and their holds: %v", left)
		}
	})
}
