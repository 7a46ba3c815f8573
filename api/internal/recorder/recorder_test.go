package recorder

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/history"
	"github.com/localsnap/localsnap/api/internal/leadertest"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/launch"
)

// fakeLeader leads a cluster without drives. It has measured each volume.
type fakeLeader struct {
	*leadertest.Metadata
	gateway cluster.Gateway
}

func (fakeLeader) Leader() (string, bool, bool) { return "", true, true }

func (fakeLeader) Presences() (map[chunk.ChunkserverID]cluster.Presence, error) { return nil, nil }

func (m fakeLeader) Gateways() (map[string]cluster.Gateway, error) {
	return map[string]cluster.Gateway{"test": m.gateway}, nil
}

func (fakeLeader) Space(chunk.VolumeID) (space.Lives, time.Duration, bool) {
	return space.Lives{{From: 1}: 12}, time.Second, true
}

// The recorder writes once a minute. While it cannot, it warns once and continues.
func TestRecorder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, path := fakeLeader{Metadata: leadertest.New(t)}, filepath.Join(t.TempDir(), "history")
		w.Must(t, fsm.CreateVolume{User: "ann", Path: "/detached", Size: 1 << 30})
		var log strings.Builder
		store, logger := history.NewStore(path), slog.New(slog.NewTextHandler(&log, nil))
		if err := os.Mkdir(path, 0o700); err != nil {
			t.Fatal(err)
		}
		running := launch.Go(func(ctx context.Context) error { Run(ctx, w, nil, store, logger); return nil })
		time.Sleep(3*time.Minute + time.Second)
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		var saved []int
		for range 8 {
			time.Sleep(history.Step)
			period := history.Period{From: time.Now().Add(-time.Hour), To: time.Now(), Now: time.Now()}
			points := history.NewStore(path).Series(period, history.Volume(measure.FileID(w.Volume(t, "/detached"))))
			saved = append(saved, len(slices.DeleteFunc(points, func(p client.HistoryPoint) bool { return p.Used == nil })))
		}
		running.Stop()
		if want := []int{0, 0, 0, 4, 4, 4, 4, 8}; !slices.Equal(saved, want) || strings.Count(log.String(), "WARN") != 1 {
			t.Errorf("after each step the file has %v samples, want %v; the log is:\n%s", saved, want, &log)
		}
	})
}

// leaderWithNode has heard from three drives, of which only the first has current counters.
type leaderWithNode struct{ fakeLeader }

func (leaderWithNode) Presences() (map[chunk.ChunkserverID]cluster.Presence, error) {
	return map[chunk.ChunkserverID]cluster.Presence{
		1: {Connected: true, Used: 4096},
		2: {Connected: true, Used: 4096, Silent: maxCounterAge},
		3: {Connected: true},
	}, nil
}

func (leaderWithNode) Nodes() (inventory.Status, error) {
	return inventory.Status{Nodes: []inventory.NodeStatus{{Name: "m1", Drives: []inventory.DriveStatus{{Chunkserver: 1}}}}}, nil
}

func TestReadingHasTheDrivesWithCurrentCounters(t *testing.T) {
	t.Parallel()
	reading, err := readCounters(leaderWithNode{fakeLeader{Metadata: leadertest.New(t)}})
	want := map[uint64]history.DriveReading{1: {Node: "m1", Used: 4096}}
	if diff := cmp.Diff(want, reading.Drives); diff != "" || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
}

// After a restore, each idle volume has a placeholder, which has no traffic to record.
func TestReadingOmitsPlaceholders(t *testing.T) {
	t.Parallel()
	w := fakeLeader{Metadata: leadertest.New(t)}
	w.AddPools(t)
	w.Must(t, fsm.CreateVolume{User: "ann", Path: "/idle", Size: 1 << 30})
	w.Must(t, fsm.Revive{Time: uint64(leadertest.Epoch.UnixMicro()), Chunkservers: 1})

	if reading, err := readCounters(w); len(reading.Attachments) > 0 || err != nil {
		t.Errorf("the reading has the attachments %+v, %v, want none", reading.Attachments, err)
	}
}

// leaderWithReleased has the final counters of some attachments.
type leaderWithReleased struct {
	fakeLeader
	released []cluster.Released
}

func (m leaderWithReleased) Released() ([]cluster.Released, error) { return m.released, nil }

func TestReadingNamesTheImagesOfPrivateCopies(t *testing.T) {
	t.Parallel()
	w := leaderWithReleased{fakeLeader: fakeLeader{Metadata: leadertest.New(t)}}
	w.Must(t, fsm.CreateVolume{User: "ann", Path: "/cache", Size: 1 << 30})
	w.Must(t, fsm.CreateSnapshot{User: "ann", Path: "/cache", Name: "s", UUID: uuid.New()})
	for path, private := range map[string]bool{"/running": true, "/ended": true, "/clone": false} {
		w.Must(t, fsm.Clone{User: "ann", Path: "/cache", Name: "s", Destination: path, Lazy: true, UUID: uuid.New(), ExpiresIn: 600e6, Disposable: true, Private: private})
	}

	image := w.Volume(t, "/cache")
	w.released = []cluster.Released{
		{Attachment: 8, Volume: w.Volume(t, "/ended"), Parent: image.ID},
		{Attachment: 9, Volume: w.Volume(t, "/clone"), Parent: image.ID},
	}
	w.Must(t, fsm.Attach{Path: "/running"})
	w.Must(t, fsm.Delete{User: "ann", Path: "/ended"})
	w.Must(t, fsm.DeleteSnapshot{User: "ann", Path: "/cache", Name: "s", Deferred: true})

	reading, err := readCounters(w)
	ofImage := history.PrivateCopy{Image: measure.FileID(image), User: "ann"}
	for id, want := range map[uint64]history.PrivateCopy{1: ofImage, 8: ofImage, 9: {}} {
		if got := reading.Attachments[id].Private; got != want || err != nil {
			t.Errorf("attachment %d has %+v, %v; want %+v", id, got, err, want)
		}
	}
}
