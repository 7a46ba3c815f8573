package api

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// scanningActions lists the actions whose work may grow with the whole state, each with its reason.
var scanningActions = map[string]string{
	"AcceptLoss":          "it marks the loss in each volume at once, so that none reads older data unnoticed",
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
	tier.Full(t)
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

// addGuests gives ann's image some guests. Each has a clone whose expiry is postponed by a schedule, which is late.
// Ann's own clone comes last.
func (w *world) addGuests(t *testing.T, guests int) {
	image := uuid.New()
	w.Must(t, fsm.CreateVolume{User: "ann", Path: "/image", Size: 1 << 30})
	w.Must(t, fsm.CreateSnapshot{User: "ann", Path: "/image", Name: "v1", UUID: image})
	w.Must(t, fsm.ShareSnapshot{User: "ann", UUID: image, All: true})

	for i := range guests {
		user, path := fmt.Sprint("guest", i), fmt.Sprint("/clone", i)
		w.Must(t, fsm.Clone{User: user, Snapshot: image, Destination: path, Lazy: true, UUID: uuid.New()})
		w.Must(t, fsm.SetSchedule{User: user, Path: path, Every: 60e6, Keep: "1"})
		w.Must(t, fsm.SetExpiry{User: user, Path: path, ExpiresIn: 1})
	}
	w.Must(t, fsm.Clone{User: "ann", Snapshot: image, Destination: "/own", Lazy: true, UUID: uuid.New()})
	w.Must(t, fsm.Tick{Clock: 3600e6})
}

// Each of these requests has a short reply, however many guests an image has.
func TestReadsDoNotGrowWithGuests(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const few, many = 100, 900
	perGuest := map[string]float64{ // the further reads that each guest may cause
		"GetCloneTaskList&Limit=5&Source=IMAGE":    0.1,
		"GetSpace&User=ann&File=/image":            0.1,
		"GetSpace&User=root&File=/image":           0.1,
		"GetFamily&User=ann&File=/image":           0.1,
		"Children&User=ann&File=/image":            0.1,
		"ListOverdueClones&Limit=5":                0.1,
		"GetSchedules&User=root&Limit=5":           0.1,
		"GetSchedules&User=root&Limit=5&Late=true": 1.1, // it counts them in an index
	}

	reads := func(guests int) map[string]uint64 {
		w := newWorld(t, func(*fsm.Settings) {})
		w.addGuests(t, guests)
		own := w.volume(t, "/own")
		handler, counts := (&Server{Metadata: w}).Handler(), make(map[string]uint64)
		for query := range perGuest {
			target := "http://localhost/SnapshotCloneService?Version=1.5&Action=" + strings.Replace(query, "IMAGE", own.Parent.String(), 1)
			reply, before := httptest.NewRecorder(), w.reads()
			handler.ServeHTTP(reply, httptest.NewRequest(http.MethodGet, target, nil))
			counts[query] = w.reads() - before
			if body := reply.Body.String(); reply.Code != http.StatusOK || strings.Contains(body, `"TotalCount":0`) {
				t.Fatalf("%s: %s", query, body)
			}
		}
		return counts
	}

	before, after := reads(few), reads(many)
	for query, allowed := range perGuest {
		if float64(after[query]) > float64(before[query])+allowed*(many-few) {
			t.Errorf("%s reads %d records with %d guests, and %d with %d", query, before[query], few, after[query], many)
		}
	}
}
