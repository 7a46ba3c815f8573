package transfer

import (
	"bytes"
	"context"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// limitSpace plays a leader that admits copies of up to planned bytes, and grants some bytes in total.
// Requests with Fill reach the real leader.
func (s *site) limitSpace(planned, granted int64) {
	var left atomic.Int64
	left.Store(granted)
	intercept := func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		query := r.URL.Query()
		asked, _ := strconv.ParseInt(query.Get("Bytes"), 10, 64)
		least, _ := strconv.ParseInt(query.Get("Least"), 10, 64)
		reply := `{"Code": "-9", "Message": "File status invalid.", "Detail": "no room"}`
		switch action := query.Get("Action"); {
		case query.Get("Fill") == "true":
			return next.RoundTrip(r)
		case action == "PlanCopy" && asked > planned:
		case action != "GrantCopy":
			return next.RoundTrip(r)
		case left.Add(-least) >= 0:
			reply = `{"Code": "0", "Message": "Exec success.", "Bytes": ` + query.Get("Least") + `}`
		}
		return fakeServer(func(string) string { return reply }).RoundTrip(r)
	}
	s.intercept.Store(&intercept)
}

// mostlyZeros is an image of 1 GiB whose only data is one block.
type mostlyZeros struct{}

func (mostlyZeros) DataSize(_ context.Context, exact bool) (uint64, error) {
	if exact {
		return 4096, nil
	}
	return 1 << 30, nil
}

// Each kind of copy checks before it creates anything, stops when the leader says so, and finishes with Fill.
func testLackOfSpace(t *testing.T, a, b *site) {
	const db, plenty = "/space/db", 1 << 40
	ctx := t.Context()
	defer b.intercept.Store(nil)
	b.must(b.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: "/space"}))
	a.newVolume(db, 1)
	for i := range int64(3) {
		a.write(db, i<<12, 2, 1)
	}
	a.backUp("/space")
	made, err := a.repo.Latest(ctx, a.info(db).ID)
	a.must(err)
	filling := *b.Cluster
	filling.Fill = true
	stopped := func(what string, err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), "no room") {
			t.Fatalf("%s returned %v", what, err)
		}
	}
	follow := func(c *Cluster) error {
		return failed(c.RestoreAll(ctx, b.repo, RestoreAllOptions{Follow: true, Directory: "/space"}, new(backup.Work)))
	}
	for _, tt := range []struct {
		volume string
		run    func(*Cluster) error
		want   blocks
	}{
		{"/space/restored", func(c *Cluster) error { return c.Restore(ctx, made, b.repo, "/space/restored", new(backup.Work)) }, a.read(db)},
		{db, follow, a.read(db)},
		{"/space/imported", func(c *Cluster) error {
			return c.Import(ctx, ImportOptions{Volume: "/space/imported", Size: 1 << 30, Data: mostlyZeros{}}, func(d *Disk) error {
				return d.WriteAt(ctx, []byte(strings.Repeat("\x07", 4096)), 0)
			})
		}, blocks{0: 7}},
	} {
		b.limitSpace(4095, plenty)
		stopped("the first check of "+tt.volume, tt.run(b.Cluster))
		if _, err := b.volume(ctx, tt.volume); !client.Refused(err, client.NotExist) {
			t.Fatalf("after the first check, looking up %s returns %v", tt.volume, err)
		}
		b.limitSpace(1<<20, int64(len(tt.want))*4096-1)
		stopped("the copy to "+tt.volume, tt.run(b.Cluster))
		b.must(tt.run(&filling))
		if got := b.read(tt.volume); !maps.Equal(got, tt.want) {
			t.Errorf("%s has %v, want %v", tt.volume, got, tt.want)
		}
	}

	testImportResumes(t, b)

	a.write(db, 100, 4, 2)
	a.backUp("/space")
	b.limitSpace(4096, plenty)
	stopped("the first check of the update", follow(b.Cluster))
	if mark := b.info(db).Mark; mark != "" {
		t.Errorf("the refused update has marked the volume as %s", mark)
	}
	b.limitSpace(plenty, 0)
	stopped("the update", follow(b.Cluster))
	b.limitSpace(plenty, plenty)
	b.must(follow(b.Cluster))
	if got, want := b.read(db), a.read(db); !maps.Equal(got, want) {
		t.Errorf("after the resumed update, the volume has %v, want %v", got, want)
	}
}

// A stopped import keeps its data. The next run writes only what differs, and leaves nothing of another input.
func testImportResumes(t *testing.T, s *site) {
	const volume, size = "/space/resumed", 4096
	ctx := t.Context()
	run := func(input blocks, halves ...int64) error {
		return s.Import(ctx, ImportOptions{Volume: volume}, func(d *Disk) error {
			for _, block := range slices.Sorted(maps.Keys(input)) {
				if err := d.WriteAt(ctx, bytes.Repeat([]byte{input[block]}, size), block*size); err != nil {
					return err
				}
			}
			for _, block := range halves {
				if err := d.WriteAt(ctx, make([]byte, size/2), block*size); err != nil {
					return err
				}
			}
			return nil
		})
	}
	s.limitSpace(0, 5*size)
	if err := run(blocks{0: 1, 1: 1, 2: 1, 3: 1, 40000: 1, 40001: 1}); err == nil || !strings.Contains(err.Error(), "continues there") {
		t.Fatalf("the first run returned %v", err)
	}
	s.limitSpace(0, 2*size+size/2)
	changed := blocks{0: 1, 1: 2, 3: 1, 7: 2}
	s.must(run(changed, 2))
	if got := s.read(volume); !maps.Equal(got, changed) {
		t.Errorf("the volume has %v, want %v", got, changed)
	}
}
