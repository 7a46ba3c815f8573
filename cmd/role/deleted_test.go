package role

import (
	"os"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// The leader learns within a minute that the files of a drive and of a server were deleted.
func TestDeletedFilesAreReported(t *testing.T) {
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		f.awaitWhole()
		for _, path := range []string{f.chunkserverDir(1) + "/slots", f.servers[f.leader()].server.Dir + "/raft.db"} {
			if err := os.Rename(path, path+".gone"); err != nil {
				t.Fatal(err)
			}
			defer os.Rename(path+".gone", path) // for the fleet's final checks
		}

		polltest.AwaitWithin(t, time.Minute, "both reports", func() bool {
			drives, _ := f.users.ListChunkservers(t.Context(), client.ListChunkserversRequest{})
			if !slices.ContainsFunc(drives.Chunkservers, func(c client.Chunkserver) bool { return c.MissingFile != "" }) {
				return false
			}
			servers, _ := f.users.ListServers(t.Context(), client.ListServersRequest{})
			return slices.ContainsFunc(servers.Servers, func(s client.Server) bool { return s.MissingFile != "" })
		})
	})
}
