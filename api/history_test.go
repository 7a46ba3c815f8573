package api

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/inprocess"
	"github.com/localsnap/localsnap/api/internal/history"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/fsm"
)

func micros(t time.Time) uint64 { return uint64(t.UnixMicro()) }

// recordWrites records one sample that ends at a time. It has writes of 2 ms to some volumes, the most to the last.
func (w *world) recordWrites(t *testing.T, end time.Time, paths ...string) {
	t.Helper()
	r := history.Reading{Drives: map[uint64]history.DriveReading{1: {}, 9: {}}, Pools: []client.Pool{{Name: "default"}}}
	var sampler history.Sampler
	sampler.Sample(end.Add(-history.Step), r)
	r.Attachments = make(map[uint64]history.AttachmentReading)
	for i, path := range paths {
		writes := uint64(150 * (i + 1))
		v, private := w.volume(t, path), history.PrivateCopy{}
		if v.Expiry.Private {
			private = history.PrivateCopy{Image: measure.FileID(w.volume(t, v.Origin.NewestOf)), User: v.User}
		}
		r.Attachments[writes] = history.AttachmentReading{
			Volume: measure.FileID(v), Pool: "default", Private: private, Reported: true,
			Traffic: client.Traffic{Writes: writes}, Timings: latency.Timings{Counts: map[uint64]uint64{2048: writes}, Total: 2000 * writes},
		}
	}
	w.recorder.store.Add(end, sampler.Sample(end, r))
}

// clientFor creates a token, and returns a client that uses it.
func (w *world) clientFor(t *testing.T, token fsm.Token) *client.Client {
	c := client.New("localhost")
	c.Token, c.HTTP.Transport = token.User+"'s secret", inprocess.Transport{Handler: (&Server{Metadata: w}).Handler()}
	token.Hash = sha256.Sum256([]byte(c.Token))
	w.must(t, fsm.CreateToken{Token: token})
	return c
}

func rankedFiles(t *testing.T, c *client.Client, user string) (files []string) {
	t.Helper()
	ranking, err := c.GetRanking(t.Context(), client.RankingRequest{User: user})
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range ranking.Volumes {
		files = append(files, v.File)
	}
	for _, d := range ranking.Drives {
		files = append(files, fmt.Sprint(d.Chunkserver, "=", d.Name))
	}
	return files
}

func TestHistoryRights(t *testing.T) {
	t.Parallel()
	w, now := newWorld(t, func(*fsm.Settings) {}), time.Now()
	admin, ann := w.clientFor(t, fsm.Token{User: "boss", Admin: true}), w.clientFor(t, fsm.Token{User: "ann"})
	root := w.clientFor(t, fsm.Token{User: fsm.Root}) // owns all volumes, but is no administrator
	for _, user := range []string{"ann", "bob"} {
		w.must(t, fsm.CreateVolume{User: user, Path: "/" + user, Size: 1 << 30})
	}
	w.recordWrites(t, now.Add(-time.Minute), "/ann", "/bob")
	w.must(t, fsm.RecordEvents{Events: []fsm.Event{{Key: "k", Severity: fsm.Problem, What: "a secret", Time: micros(now.Add(-time.Minute))}}})

	own := client.HistoryRequest{User: "ann", File: "/ann"}
	for c, marks := range map[*client.Client]int{ann: 0, admin: 1} {
		if h, err := c.GetHistory(t.Context(), own); err != nil || len(h.Points) != 1 || len(h.Marks) != marks {
			t.Errorf("%s: the history is %+v, %v", c.Token, h, err)
		}
	}
	for _, r := range []client.HistoryRequest{{}, {Pool: "default"}, {Node: "m1"}, {Drive: "m1:1"}} {
		for user, c := range map[string]*client.Client{"ann": ann, fsm.Root: root} {
			r.User = user
			if _, err := c.GetHistory(t.Context(), r); !client.Refused(err, client.InvalidUser) {
				t.Errorf("%+v: %v", r, err)
			}
		}
		if h, err := admin.GetHistory(t.Context(), r); err != nil || len(h.Points) != 1 {
			t.Errorf("%+v of an administrator: %+v, %v", r, h, err)
		}
	}
	if _, err := ann.GetHistoryFrames(t.Context(), client.HistoryFramesRequest{}); !client.Refused(err, client.InvalidUser) {
		t.Errorf("a user requests frames: %v", err)
	}
	got := [][]string{rankedFiles(t, ann, "ann"), rankedFiles(t, root, fsm.Root), rankedFiles(t, admin, "")}
	if diff := cmp.Diff([][]string{{"/ann"}, {"/bob", "/ann"}, {"/bob", "/ann", "1=m1:1", "9="}}, got); diff != "" {
		t.Errorf("the rankings of ann, root and an administrator differ:\n%s", diff)
	}
}

// A volume's history follows a rename, and does not pass to the next volume with its path.
func TestHistoryBelongsToTheVolume(t *testing.T) {
	t.Parallel()
	w, now := newWorld(t, func(*fsm.Settings) {}), time.Now()
	admin, ann := w.clientFor(t, fsm.Token{User: "boss", Admin: true}), w.clientFor(t, fsm.Token{User: "ann"})
	points := func(path string) []client.HistoryPoint {
		t.Helper()
		h, err := ann.GetHistory(t.Context(), client.HistoryRequest{User: "ann", File: path})
		if err != nil {
			t.Fatal(err)
		}
		return h.Points
	}
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/old", Size: 1 << 30})
	w.recordWrites(t, now.Add(-time.Minute), "/old")
	w.must(t, fsm.Rename{User: "ann", Path: "/old", Destination: "/v"})
	if p := points("/v"); len(p) != 1 || p[0].Latency != 2000 {
		t.Errorf("the renamed volume has the points %+v", p)
	}
	id := w.volume(t, "/v").ID
	w.must(t, fsm.Delete{User: "ann", Path: "/v"})
	w.must(t, fsm.Delete{User: "ann", Path: fsm.RecycleBin + "/" + fsm.TrashName("v", id)})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30, Time: micros(now)})
	if p := points("/v"); len(p) != 0 {
		t.Errorf("a new volume has the points %+v", p)
	}
	if own, all := rankedFiles(t, ann, "ann"), rankedFiles(t, admin, ""); len(own) != 0 || all[0] != "" {
		t.Errorf("with a deleted volume, the user's ranking is %q, and the administrator's %q", own, all)
	}
}

func TestRankingCountsPrivateCopiesTowardTheirImage(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/cache", Size: 1 << 30})
	w.must(t, fsm.ConvertToImages{User: "ann", Path: "/cache", Name: "first", UUID: uuid.New()})
	w.must(t, fsm.ShareSnapshot{User: "ann", Path: "/cache", Name: "first", All: true})
	for path, user := range map[string]string{"/kept": "ann", "/ended": "ann", "/running": "ann", "/guest": "bob"} {
		w.must(t, fsm.Clone{User: user, Path: "/cache", Image: true, Destination: path, Lazy: true, UUID: uuid.New(), ExpiresIn: 600e6, Disposable: true, Private: true})
	}
	w.recordWrites(t, time.Now().Add(-time.Minute), "/kept", "/ended", "/running", "/guest") // 10 to 40 per second
	w.must(t, fsm.SetExpiry{User: "ann", Path: "/kept"})
	w.must(t, fsm.Delete{User: "ann", Path: "/ended"})

	_, text, _ := browse(t, w).get("/history")
	checkPage(t, "the history", text, []string{"with 3 private copies"}, []string{"a deleted volume"})

	if files := rankedFiles(t, w.clientFor(t, fsm.Token{User: "boss", Admin: true}), ""); files[0] != "/guest" {
		t.Errorf("without ByImage, the ranking is %q", files)
	}
	for user, want := range map[string][]string{
		fsm.Root: {"/cache and 3: 90/s", "/kept and 0: 10/s"},
		"ann":    {"/cache and 2: 50/s", "/kept and 0: 10/s"},
		"bob":    {"/guest and 0: 40/s"},
	} {
		ranking, err := w.clientFor(t, fsm.Token{User: user}).GetRanking(t.Context(), client.RankingRequest{User: user, ByImage: true})
		var got []string
		for _, v := range ranking.Volumes {
			got = append(got, fmt.Sprintf("%s and %d: %v/s", v.File, v.Copies, v.Rate.Writes))
		}
		if diff := cmp.Diff(want, got); diff != "" || err != nil {
			t.Errorf("the ranking of %s: %v (-want +got):\n%s", user, err, diff)
		}
	}
}

// A user sees the outages of their own volume, and not those of others.
func TestOutagesOfUsers(t *testing.T) {
	t.Parallel()
	w, now := newWorld(t, func(*fsm.Settings) {}), time.Now()
	reading := history.Reading{Attachments: make(map[uint64]history.AttachmentReading)}
	for seconds, user := range map[uint64]string{11: "ann", 90: "bob"} {
		w.must(t, fsm.CreateVolume{User: user, Path: "/" + user, Size: 1 << 30})
		hang := latency.Wait{Report: 1, Took: time.Duration(seconds) * time.Second}
		reading.Attachments[seconds] = history.AttachmentReading{Volume: measure.FileID(w.volume(t, "/"+user)), Received: now, Worst: latency.Worst{Hangs: []latency.Wait{hang}}}
	}
	w.recorder.store.Add(now, new(history.Sampler).Sample(now, reading))

	w.clientFor(t, fsm.Token{User: "boss", Admin: true})
	h, err := w.clientFor(t, fsm.Token{User: "ann"}).GetHistory(t.Context(), client.HistoryRequest{User: "ann", File: "/ann"})
	if err != nil || len(h.Marks) != 1 || h.Marks[0].What != "requests hung for 11s" {
		t.Errorf("the marks are %+v, %v", h.Marks, err)
	}
}

// The notes about a volume mark its own graphs, also after a rename, and no others. A job leaves none.
func TestVolumeNotesMarkOnlyTheirVolume(t *testing.T) {
	t.Parallel()
	w, ctx := newWorld(t, func(*fsm.Settings) {}), t.Context()
	admin := w.clientFor(t, fsm.Token{User: "boss", Admin: true})
	w.createVolumes(t, "/db", "/db other", "/job")
	snapshot, disk, draft := uuid.New(), uuid.New(), uuid.New()
	w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/db", Name: "s", UUID: snapshot})
	w.must(t, fsm.Reserve{User: "ann", Path: "/db", Machine: "m", Device: "d", UUID: disk})
	w.must(t, fsm.BeginDraft{User: fsm.Root, Path: "/cache", Size: 1 << 30, Machine: "m", Device: "e", UUID: draft, ExpiresIn: 600e6})
	w.must(t, fsm.Clone{User: "ann", Path: "/db other", Destination: "/expiring", Lazy: true, UUID: uuid.New(), Hidden: uuid.New(), ExpiresIn: 1})
	w.must(t, fsm.Tick{Clock: 1e6, Time: micros(time.Now())})

	err := errors.Join(
		admin.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: "ann", UUID: snapshot.String()}),
		admin.DeleteReservation(ctx, client.DeleteReservationRequest{User: "ann", UUID: disk.String()}),
		admin.DeleteReservation(ctx, client.DeleteReservationRequest{User: fsm.Root, UUID: draft.String()}),
		admin.ProtectFile(ctx, client.ProtectFileRequest{File: "/db other"}),
		admin.DeleteFile(ctx, client.DeleteFileRequest{User: "ann", File: "/job"}),
		admin.Rename(ctx, client.RenameRequest{User: "ann", File: "/db", Destination: "/renamed"}),
		admin.DisableUser(ctx, client.UserRequest{For: "ann"}),
	)
	if err != nil {
		t.Fatal(err)
	}

	const general = "user ann was disabled"
	for file, want := range map[string][]string{
		"":          {general},
		"/cache":    {general},
		"/db other": {"/db other was protected", general},
		"/renamed":  {"snapshot /db@s was deleted", "the reservation of /db for m was deleted", general},
	} {
		h, err := admin.GetHistory(ctx, client.HistoryRequest{User: fsm.Root, File: file})
		var got []string
		for _, mark := range h.Marks {
			got = append(got, mark.What)
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("the marks of %q are %q, %v; want %q", file, got, err, want)
		}
	}
}
