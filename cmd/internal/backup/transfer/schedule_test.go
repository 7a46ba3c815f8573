package transfer

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

func TestMoreSmallVolumesRunAtOnce(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name string
		file client.FileInfo
		want int32
	}{
		{"small", client.FileInfo{Space: &client.Space{Used: 1 << 20}}, volumesAtOnce * smallPerVolume},
		{"large", client.FileInfo{Space: &client.Space{Used: smallVolume}}, volumesAtOnce},
		{"unmeasured", client.FileInfo{}, volumesAtOnce},
		{"cloned", client.FileInfo{Space: new(client.Space), Status: client.Unflattened}, volumesAtOnce},
	} {
		synctest.Test(t, func(t *testing.T) {
			job := &clusterBackup{Cluster: new(Cluster), work: new(backup.Work), catalog: new(catalog), files: make(map[string]client.FileInfo)}
			for i := range 2 * test.want {
				id := fmt.Sprint(i)
				job.catalog.Volumes, job.files[id] = append(job.catalog.Volumes, volumeEntry{ID: id}), test.file
			}

			var begun atomic.Int32
			go runInOrder(t.Context(), job.schedule(t.Context()), func(ctx context.Context, _ []volumeEntry) error {
				begun.Add(1)
				<-ctx.Done()
				return nil
			})
			synctest.Wait()
			if n := begun.Load(); n != test.want {
				t.Errorf("%d %s volumes run at once, want %d", n, test.name, test.want)
			}
		})
	}
}

// Large volumes, which could occupy all workers, delay only their own clones.
func TestLargeVolumesDelayNoOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		volumes := []volumeEntry{
			{ID: "large1"}, {ID: "large2"}, {ID: "large3"}, {ID: "large4"}, {ID: "small"}, {ID: "a", Group: "g"}, {ID: "b", Group: "h"},
			{ID: "late", Parent: "large1"}, {ID: "clone", Parent: "small"}, {ID: "c", Parent: "b", Group: "g"}, {ID: "d", Parent: "a", Group: "h"},
		}
		seconds := func(v volumeEntry) uint64 {
			if strings.HasPrefix(v.ID, "large") {
				return 3600
			}
			return 1
		}
		began := time.Now()
		var attempted atomic.Int64
		err := runInOrder(t.Context(), orderByWork(volumes, seconds), func(_ context.Context, unit []volumeEntry) error {
			for _, v := range unit {
				if waited := time.Since(began); waited > time.Minute != (v.ID == "late") {
					t.Errorf("%s began after %v", v.ID, waited)
				}
				attempted.Add(1)
				time.Sleep(time.Duration(seconds(v)) * time.Second)
			}
			return nil
		})
		if err != nil || int(attempted.Load()) != len(volumes) {
			t.Errorf("%d volumes were attempted: %v", attempted.Load(), err)
		}
	})
}

// observe calls see before each request to the API, until the test ends or observe is called again.
func (s *site) observe(see func(query url.Values)) {
	intercept := func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		see(r.URL.Query())
		return next.RoundTrip(r)
	}
	s.intercept.Store(&intercept)
	s.t.Cleanup(func() { s.intercept.Store(nil) })
}

// The periodic comparison of a volume of 10 TiB takes a few requests, and reads only its data.
func testSparseAndLimited(t *testing.T, a, _ *site) {
	const volume = "/sparse/v"
	a.newVolume(volume, 10<<10)
	a.write(volume, 5<<28, 2, 1)
	a.must(a.API.LowerLimit(t.Context(), client.LowerLimitRequest{User: "ann", File: volume, Bandwidth: 1 << 20}))
	a.backUp("/sparse")
	var requests atomic.Int64
	a.observe(func(url.Values) { requests.Add(1) })
	w := &backup.Work{CheckPeriod: time.Nanosecond} // the whole volume is due
	a.must(failed(a.BackupAll(t.Context(), "/sparse", a.repo, w)))
	if _, read, _ := w.Progress(); read != 2*4096 || requests.Load() > 100 {
		t.Errorf("the backup read %d bytes, and sent %d requests", read, requests.Load())
	}
}

// The owner changes a volume at each stage of a run. The run must store that volume's data, or skip the
// volume if it is deleted, or fail.
func testMeddling(t *testing.T, a, _ *site) {
	ctx := t.Context()
	rename := func(from, to string) error {
		return a.API.Rename(ctx, client.RenameRequest{User: "ann", File: from, Destination: to})
	}
	changes := map[string]func(dir string){
		"rename": func(dir string) { a.must(rename(dir+"/sub/v", dir+"/moved")) },
		"leave":  func(dir string) { a.must(rename(dir+"/sub/v", dir+"-outside")) },
		"replace": func(dir string) {
			a.must(rename(dir+"/sub/v", dir+"/moved"))
			a.newVolume(dir+"/sub/v", 1)
		},
		"resize": func(dir string) {
			a.must(a.API.Extend(ctx, client.ExtendRequest{User: "ann", File: dir + "/sub/v", Bytes: 2 << 30}))
		},
		"group": func(dir string) {
			a.must(a.API.GroupFile(ctx, client.GroupFileRequest{User: "ann", File: dir + "/sub/v", Group: strings.TrimPrefix(dir, "/meddled/")}))
		},
		"delete": func(dir string) {
			a.must(a.API.DeleteFile(ctx, client.DeleteFileRequest{User: "ann", File: dir + "/sub/v", Deferred: true}))
		},
	}
	for name, change := range changes {
		for _, stage := range []string{"ListFile", "ListQuotas", "CreateSnapshot", "GetFileSnapshotInfo", "HoldSnapshot", "GetChangedRanges"} {
			dir := "/meddled/" + name + stage
			a.must(a.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: dir}), a.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: dir + "/sub"}))
			a.newVolume(dir+"/sub/v", 1)
			a.write(dir+"/sub/v", 0, 3, 7)
			id := a.info(dir + "/sub/v").ID
			var once sync.Once
			a.observe(func(query url.Values) {
				if query.Get("Action") == stage && (stage != "ListFile" || query.Get("Dir") == dir+"/sub") {
					once.Do(func() { change(dir) })
				}
			})
			results, err := a.BackupAll(ctx, dir, a.repo, new(backup.Work))
			once.Do(func() { t.Errorf("%s: the run has no such stage", dir) })
			if err != nil {
				t.Errorf("%s: %v", dir, err)
			}
			optional := name == "delete" || name == "leave" && stage == "ListFile"
			if stored := a.storedData(id); stored != 3*4096 && !optional {
				t.Errorf("%s: the backup has %d bytes, after %v", dir, stored, results)
			}
		}
	}
}

// A member that is deleted just before its group's snapshot fails neither the others nor the run.
func testDeletedMember(t *testing.T, a, _ *site) {
	for _, volume := range []string{"/member/a", "/member/b"} {
		a.newVolume(volume, 1)
		a.must(a.API.GroupFile(t.Context(), client.GroupFileRequest{User: "ann", File: volume, Group: "member"}))
	}
	a.observe(func(query url.Values) {
		if query.Get("Action") == "SnapshotGroup" && query.Get("File") == "/member/a" {
			a.remove("/member/a")
		}
	})
	results, err := a.BackupAll(t.Context(), "/member", a.repo, new(backup.Work))
	if got := Summary(results); err != nil || got != "1 skipped, 1 backed up" {
		t.Errorf("%s: %v", got, err)
	}
}

// storedData returns the bytes in the latest backup of a volume, or 0 if it has none.
func (s *site) storedData(id string) (bytes uint64) {
	all, err := s.repo.List(s.t.Context())
	s.must(err)
	for _, b := range all {
		if b.ID == id {
			bytes = b.Data()
		}
	}
	return bytes
}
