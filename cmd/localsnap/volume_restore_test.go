package main

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// serveRecycleBin starts a server that lists volumes that were deleted from the given paths. It counts the listed entries.
func serveRecycleBin(t *testing.T, originals []string) (a *access, listed *atomic.Int64) {
	var bin []client.FileInfo
	for i, original := range originals {
		name := fsm.TrashName(path.Base(original), chunk.VolumeID(i+1))
		bin = append(bin, client.FileInfo{File: fsm.RecycleBin + "/" + name, DeletedFrom: original})
	}
	slices.SortFunc(bin, func(a, b client.FileInfo) int { return strings.Compare(a.File, b.File) })

	listed = new(atomic.Int64)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("Action") != "ListFile" {
			fmt.Fprintf(w, `{"Code": "0", "Message": "Success", "Format": %d}`, fsm.Format)
			return
		}

		limit, _ := strconv.Atoi(r.FormValue("Limit"))
		offset, _ := strconv.Atoi(r.FormValue("Offset"))
		later := slices.DeleteFunc(slices.Clone(bin), func(f client.FileInfo) bool { return f.File <= r.FormValue("After") })
		page := fsm.PageOf(later, fsm.Page{Offset: offset, Limit: limit})

		listed.Add(int64(len(page)))
		json.NewEncoder(w).Encode(client.FilesReply{Reply: client.Reply{Message: "fake"}, FileInfos: page})
	}))
	t.Cleanup(server.Close)
	return &access{api: client.New(server.URL), Timeout: time.Minute}, listed
}

func TestRestoreListsOnlyNamesakes(t *testing.T) {
	t.Parallel()
	const namesakes = 2*namesakesPerPage + 1
	var originals []string
	for i := range 1000 {
		originals = append(originals, fmt.Sprint("/a", i), fmt.Sprint("/db", i))
	}
	for i := range namesakes {
		originals = append(originals, fmt.Sprintf("/team%d/db", i))
	}
	a, listed := serveRecycleBin(t, originals)

	want := fmt.Sprint("/RecycleBin/db-", len(originals))
	got, err := a.findDeleted(t.Context(), originals[len(originals)-1], nil)
	if got != want || err != nil {
		t.Errorf("got %q, %v; want %s", got, err, want)
	}
	if n := listed.Load(); n > namesakes+namesakesPerPage {
		t.Errorf("the search has listed %d entries for %d namesakes", n, namesakes)
	}
}

func TestTrashPrefixFitsEachID(t *testing.T) {
	t.Parallel()
	for length := 225; length <= 255; length++ {
		for _, name := range []string{strings.Repeat("a", length), strings.Repeat("-", length%3) + strings.Repeat("€", length/3)} {
			for _, id := range []chunk.VolumeID{1, 1 << 40, math.MaxUint64} {
				prefix, deleted := trashPrefix(name), fsm.TrashName(name, id)
				if !strings.HasPrefix(deleted, prefix) || deleted == prefix {
					t.Errorf("%q does not continue %q", deleted, prefix)
				}
			}
		}
	}
}
