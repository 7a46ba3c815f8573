package api

import (
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
)

// scanningActions lists the actions whose work may grow with the whole state, each with its reason.
var scanningActions = map[string]string{
	"AcceptLoss":          "it marks the loss in each volume at once, so that none reads older data unnoticed",
	"GetCloneTaskList":    "an offset takes a binary search, whose steps count within blocks of the index that are bounded, but not full yet at these sizes",
	"GetFileSnapshotList": "a script asks for a page without a limit",
	"ListOverdueBackups":  "it counts the overdue volumes in an index, and all of the crowd's are overdue",
}

// addCrowd adds units of records for a user whom no script names: a volume, its snapshot, a clone and its task.
func (w *world) addCrowd(t *testing.T, units int) {
	const user = "crowd"
	if units > 0 {
		w.Must(t, fsm.CreateDir{User: user, Path: "/crowd"})
	}

	for i := range units {
		path := fmt.Sprint("/crowd/", i)
		w.Must(t, fsm.CreateVolume{User: user, Path: path, Size: 1 << 30})
		w.Must(t, fsm.CreateSnapshot{User: user, Path: path, Name: "first", UUID: uuid.New()})
		w.Must(t, fsm.Clone{User: user, Path: path, Name: "first", Destination: path + "-clone", Lazy: true, UUID: uuid.New(), Hidden: uuid.New()})
	}
}

var recycledPath = regexp.MustCompile(`(/RecycleBin/[^&\s]*-)(\d+)`)

// afterCrowd adapts the paths in the recycle bin, which end with an ID, to the IDs that addCrowd has taken.
func afterCrowd(query string, units int) string {
	if units == 0 {
		return query
	}
	return recycledPath.ReplaceAllStringFunc(query, func(path string) string {
		parts := recycledPath.FindStringSubmatch(path)
		id, _ := strconv.Atoi(parts[2]) // it has only digits
		return parts[1] + strconv.Itoa(id+1+2*units)
	})
}

// reads returns the number of records that commands and queries have read.
func (w *world) reads() uint64 {
	byCommands, byViews := w.fsm.Accesses()
	return byCommands + byViews
}

// TestReadsDoNotGrowWithTheState plays all scripts in two clusters that differ only in the number of another user's
// records. A request that reads one more record for each further unit scans the state.
func TestReadsDoNotGrowWithTheState(t *testing.T) {
	t.Parallel()
	const small, large = 25, 75                   // both exceed a default page
	scripts, _ := filepath.Glob("testdata/*.txt") // the pattern is valid

	scanning := make(map[string]string)
	for _, path := range scripts {
		var before []uint64
		golden(t, path, &play{crowd: small, count: func(_ string, reads uint64) { before = append(before, reads) }})

		request := 0
		golden(t, path, &play{crowd: large, count: func(action string, reads uint64) {
			if reads >= before[request]+large-small {
				scanning[action] = fmt.Sprintf("request %d of %s reads %d records instead of %d", request+1, path, reads, before[request])
			}
			request++
		}})
	}

	for _, action := range slices.Sorted(maps.Keys(scanning)) {
		if scanningActions[action] == "" {
			t.Errorf("%s scans the state: %s", action, scanning[action])
		}
	}
	for action := range scanningActions {
		if scanning[action] == "" {
			t.Errorf("%s no longer scans the state: remove it from scanningActions", action)
		}
	}
}
