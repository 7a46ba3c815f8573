package api

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// changedRanges requests the ranges of /v that changed since snapshot s.
func changedRanges(t *testing.T, w *world, more string) (reply client.ChangedRangesReply) {
	t.Helper()
	r := httptest.NewRequest(http.MethodGet, servicePath+"?Action=GetChangedRanges&Version=1.5&User=ann&File=/v"+more, nil)
	if err := json.Unmarshal([]byte(body(t, do((&Server{Metadata: w}).Handler(), r))), &reply); err != nil {
		t.Fatal(err)
	}
	return reply
}

// A diff is valid only if both views existed throughout. After a purge, the chunkservers can
// report blocks as equal that differed.
func TestDiffRestartsAfterChange(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30})
	for _, name := range []string{"s", "other"} {
		w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/v", Name: name, UUID: uuid.New()})
	}
	asked := 0
	w.diffed = func() {
		asked++
		if asked == 1 {
			w.must(t, fsm.Recover{User: "ann", Path: "/v", Name: "other", UUID: uuid.New()})
		}
	}
	if got := changedRanges(t, w, "&Base=s"); got.Code != client.OK || len(got.Ranges) != 1 || asked != 2 {
		t.Errorf("rolled back meanwhile, asked %d times: %+v", asked, got)
	}
	w.diffed = func() { w.must(t, fsm.DeleteSnapshot{User: "ann", Path: "/v", Name: "s"}) }
	if got := changedRanges(t, w, "&Base=s"); got.Code != client.InvalidSnapshot {
		t.Errorf("the base was deleted meanwhile: %+v", got)
	}
}
