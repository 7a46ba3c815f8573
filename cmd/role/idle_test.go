package role

import (
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const pageSize = 4096

type filePage struct {
	path  string
	index int
}

// pageSums returns the checksum of each page of the files below dir.
func pageSums(t *testing.T, dir string) map[filePage]uint32 {
	t.Helper()
	sums := make(map[filePage]uint32)
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		data, err := os.ReadFile(path)
		for i, content := range slices.Collect(slices.Chunk(data, pageSize)) {
			if slices.Max(content) != 0 { // a file grows by holes
				sums[filePage{path, i}] = crc32.ChecksumIEEE(content)
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return sums
}

// changedBytes returns a function that counts the bytes of the pages below dir that have changed since.
func changedBytes(t *testing.T, dir string) func() int {
	before := pageSums(t, dir)
	return func() (bytes int) {
		for p, sum := range pageSums(t, dir) {
			if sum != before[p] {
				bytes += pageSize
			}
		}
		return bytes
	}
}

// An idle cluster lets its drives rest, although a volume is attached and the leader checks the health.
// Its clock still loses no time when the leader changes.
func TestIdleMinute(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		f.await("a volume", func() bool {
			return f.users.CreateFile(t.Context(), client.CreateFileRequest{User: "ann", File: "/v", Size: 1}) == nil
		})
		v, err := f.session.Attach(t.Context(), wire.Open{Path: "/v"})
		if err != nil {
			t.Fatal(err)
		}
		defer v.Close(t.Context())
		time.Sleep(30 * time.Second)

		leader := f.leader()
		follower := (leader + 1) % devServers
		node := f.servers[follower].server.node
		metadata, data := changedBytes(t, f.serverDir(follower)), changedBytes(t, f.chunkserverDir(0))
		before := node.Status().Writes.Count
		nextTick := func() time.Duration {
			var first, clock uint64
			for clock == first {
				time.Sleep(100 * time.Millisecond)
				if err := node.ReadLocal(func(s *fsm.State) error { clock = s.Clock(); return nil }); err != nil {
					t.Fatal(err)
				}
				if first == 0 {
					first = clock
				}
			}
			return time.Duration(clock) * time.Microsecond
		}
		minute := time.After(time.Minute)
		clock, ticked := nextTick(), time.Now()
		<-minute

		// bbolt syncs twice per transaction. The file system adds its own commit.
		if flushes := 2 * (node.Status().Writes.Count - before); flushes > 2 {
			t.Errorf("a metadata server flushed its log %d times in a minute", flushes)
		}
		if n := metadata(); n == 0 || n > 64<<10 {
			t.Errorf("a metadata server changed %d bytes in a minute", n)
		}
		if n := data(); n > 0 {
			t.Errorf("a chunkserver changed %d bytes in a minute", n)
		}

		time.Sleep(time.Until(ticked.Add(20 * time.Second)))
		f.stop(&f.servers[leader])
		advanced := nextTick() - clock
		if lost := time.Since(ticked) - advanced; lost.Abs() > 2*time.Second {
			t.Errorf("the cluster clock lost %v in a failover", lost)
		}
		f.startServer(leader)
	})
}
