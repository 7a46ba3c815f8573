package actions

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/arguments"
	"github.com/localsnap/localsnap/api/internal/leadertest"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/cluster"
)

// emptyLeader leads a cluster with the pools default and fast on one drive. Its volumes have no data.
type emptyLeader struct {
	*leadertest.Metadata
	missingMethods
	t *testing.T
}

// missingMethods completes an emptyLeader. Each method that the fake lacks panics.
type missingMethods struct{ deeper }

// deeper lets the methods of leadertest.Idle take precedence.
type deeper struct{ Metadata }

func newEmptyLeader(t *testing.T) emptyLeader {
	w := emptyLeader{Metadata: leadertest.New(t), t: t}
	w.AddPools(t, "fast")
	return w
}

func (emptyLeader) Presences() (map[chunk.ChunkserverID]cluster.Presence, error) {
	return map[chunk.ChunkserverID]cluster.Presence{1: {Connected: true, Free: 1 << 30}}, nil
}

func (emptyLeader) Gateways() (map[string]cluster.Gateway, error) { return nil, nil }

func (emptyLeader) Space(chunk.VolumeID) (space.Lives, time.Duration, bool) {
	return space.Lives{}, 0, true
}

// execute runs a request as /api/ receives it. Its error must contain want, or be nil if want is empty.
func (w emptyLeader) execute(who access.Caller, name, query, want string) reply {
	w.t.Helper()
	action, _ := Lookup(name)
	r, err := ParseREST(action, arguments.ParseCurve(query), leadertest.Epoch)
	if err != nil {
		w.t.Fatal(err)
	}

	answer, err := NewExecutor(w, nil).Execute(w.t.Context(), r, who, Copy{})
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		w.t.Errorf("%s with %s returned %v, want %q", name, query, err, want)
	}
	return answer
}

func TestOmittedUserIsTheCaller(t *testing.T) {
	t.Parallel()
	w := newEmptyLeader(t)
	w.execute(access.Caller{User: "ann"}, "CreateFile", "File=/v&Size=1", "")
	if owner := w.Volume(t, "/v").User; owner != "ann" {
		t.Errorf("the volume belongs to %q", owner)
	}

	applied := w.FSM.Applied()
	w.execute(access.Caller{User: "bob"}, "DeleteFile", "File=/v&User=ann", "cannot act as")
	w.execute(access.Caller{}, "DeleteFile", "File=/v", "authentication required")
	w.execute(access.Caller{Open: true}, "DeleteFile", "File=/v", "User is required")
	if w.FSM.Applied() != applied {
		t.Error("a refused request has reached the log")
	}
}
