package role

import (
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/poll/polltest"
)

// The leader learns within a minute that the files of a drive and of a server were deleted.
func TestDeletedFilesAreReported(t *testing.T) {
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		f.awaitWhole()
		if err := errors.Join(os.Remove(f.chunkserverDir(1)+"/slots"), os.RemoveAll(f.servers[f.leader()].server.Dir)); err != nil {
			t.Fatal(err)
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
