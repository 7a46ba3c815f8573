package admission_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/arguments"
	"github.com/localsnap/localsnap/api/internal/leadertest"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/copyspace"
	"github.com/localsnap/localsnap/fsm"
)

// unusedMethods completes a fake of the leader. Each method that the fake lacks panics.
type unusedMethods struct{ deeper }

// deeper lets the methods of leadertest.Idle take precedence.
type deeper struct{ actions.Metadata }

// copyWorld has one drive of 1000 MiB, with a margin of 20 MiB, for the pools default and fast.
type copyWorld struct {
	*leadertest.Metadata
	unusedMethods

	t       *testing.T
	ledger  *copyspace.Ledger
	mib     map[chunk.VolumeID]uint64 // used by each volume
	user    string                    // of the requests
	lookups int                       // calls of Space
}

func newCopyWorld(t *testing.T) *copyWorld {
	w := &copyWorld{Metadata: leadertest.New(t), t: t, ledger: copyspace.NewLedger(), mib: make(map[chunk.VolumeID]uint64), user: "ann"}
	w.AddPools(t, "fast")
	return w
}

func (w *copyWorld) CopyLedger() *copyspace.Ledger { return w.ledger }

func (w *copyWorld) Presences() (map[chunk.ChunkserverID]cluster.Presence, error) {
	var used uint64
	for _, mib := range w.mib {
		used += mib << 20
	}
	return map[chunk.ChunkserverID]cluster.Presence{1: {Connected: true, Used: used, Free: 1000<<20 - used, Margin: 20 << 20}}, nil
}

func (w *copyWorld) Space(id chunk.VolumeID) (space.Lives, time.Duration, bool) {
	w.lookups++
	return space.Lives{{From: 1}: w.mib[id] << 20 / chunk.BlockSize}, 0, true
}

func (w *copyWorld) create(path, pool string, mib uint64) {
	w.mib[w.Must(w.t, fsm.CreateVolume{User: "ann", Path: path, Pool: pool, Size: 1 << 30}).(fsm.Volume).ID] = mib
}

// beginRestore creates a volume in the pool fast, marks it, and returns its reservation.
func (w *copyWorld) beginRestore(path string) uuid.UUID {
	w.create(path, "fast", 0)
	id := uuid.New()
	w.Must(w.t, fsm.Reserve{User: "ann", Path: path, Machine: "m", Device: path, Mark: fsm.Restoring, UUID: id})
	w.Must(w.t, fsm.MarkVolume{User: "ann", Reservation: id, Mark: fsm.Restoring})
	return id
}

// expect sends a request. Its error must contain want, or be nil if want is empty.
func (w *copyWorld) expect(want, format string, args ...any) {
	w.t.Helper()
	query := fmt.Sprintf(format, args...)
	r, err := actions.ParseCurve(arguments.ParseCurve("Version=1.5&User="+w.user+"&Action="+query), leadertest.Epoch)
	if err == nil {
		_, err = actions.NewExecutor(w, nil).Execute(w.t.Context(), r, access.Caller{Open: true}, actions.Copy{})
	}
	if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
		w.t.Errorf("%s returned %v, want %q", query, err, want)
	}
}

func TestCopiesCountEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCopyWorld(t)
		w.create("/a", "", 200)
		w.create("/b", "", 200)
		first := w.beginRestore("/first")
		w.expect("", "PlanCopy&UUID=%s&Bytes=%d", first, 300<<20)
		w.expect("", "BeginMove&File=/a&Pool=fast&Mover=%s", uuid.New())
		w.expect("/b needs 200.0 MiB in pool fast, which has 80.0 MiB free beside the 500.0 MiB that 2 unfinished copies have yet to write (300.0 MiB for /first, 200.0 MiB for /a)",
			"BeginMove&File=/b&Pool=fast&Mover=%s", uuid.New())
		w.expect("which has 80.0 MiB free", "PlanCopy&Poolset=fast&Bytes=%d&Fill=true", 81<<20)

		// Written bytes count only once.
		w.mib[w.Volume(t, "/first").ID] = 250
		w.expect("", "PlanCopy&Poolset=fast&Bytes=%d", 80<<20)

		// Another volume takes so much that only one copy can finish. The older one resumes.
		w.create("/c", "", 120)
		w.expect("", "PlanCopy&UUID=%s&Bytes=%d", first, 300<<20)
		w.expect("1 unfinished copy has", "BeginMove&File=/a&Pool=fast&Mover=%s", uuid.New())

		// A copy without its reservation cannot continue.
		w.Must(t, fsm.Unreserve{User: "ann", UUID: first})
		w.expect("", "BeginMove&File=/a&Pool=fast&Mover=%s", uuid.New())
	})
}

func TestClaimsLapse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCopyWorld(t)
		first, second := w.beginRestore("/first"), w.beginRestore("/second")
		plan, grant := "PlanCopy&UUID=%s&Bytes=600000000", "GrantCopy&UUID=%s&Least=4096"
		w.expect("", plan, first)

		// A copy keeps its claim while it writes.
		for range 3 {
			time.Sleep(50 * time.Second)
			w.expect("", grant, first)
		}
		w.expect("for /first)", plan, second)

		// A new leader has not seen its requests.
		time.Sleep(time.Minute)
		w.ledger.BeginTerm()
		w.expect("for /first)", plan, second)

		// After its claim has lapsed, it must fit beside a newer copy, whether it starts again or only continues.
		time.Sleep(time.Minute)
		w.expect("", plan, second)
		w.expect("for /second)", plan, first)
		w.expect("the rest of the copy needs", grant, first)
		time.Sleep(time.Minute)
		w.expect("", grant, first)
		w.expect("for /first)", grant, second)
	})
}

func TestStoppedMoveClaimsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCopyWorld(t)
		w.create("/a", "", 300)
		w.expect("", "BeginMove&File=/a&Pool=fast&Mover=%s", uuid.New())
		restore := w.beginRestore("/restored")
		plan := fmt.Sprintf("PlanCopy&UUID=%s&Bytes=%d", restore, 500<<20)
		w.expect("for /a)", "%s", plan)
		w.Must(t, fsm.StopMove{Target: w.Volume(t, "/a").Move.Target, MoveEnd: fsm.MoveEnd{Stopped: true}})
		w.expect("", "%s", plan)
		w.expect("for /restored)", "BeginMove&File=/a&Pool=fast&Mover=%s", uuid.New())
	})
}

func TestClaimsStayWithinTheQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCopyWorld(t)
		for _, path := range []string{"/first", "/second"} {
			w.expect("", "PlanCopy&UUID=%s&Bytes=%d", w.beginRestore(path), 450<<20)
		}
		w.user = "bob"
		w.expect("900.0 MiB that 2 unfinished copies have yet to write (2 copies of other users)", "PlanCopy&Poolset=fast&Bytes=%d", 100<<20)
		w.Must(t, fsm.LimitSpace{User: "ann", Quota: 100 << 20})
		w.Must(t, fsm.NoteSpace{Users: []fsm.Taken{{User: "ann", Space: 40 << 20}}})
		w.expect("", "PlanCopy&Poolset=fast&Bytes=%d", 920<<20)
		w.user = fsm.Root
		w.expect("(60.0 MiB for /first)", "PlanCopy&Poolset=fast&Bytes=%d", 921<<20)
	})
}

// While the pool has room, a new move measures only its own volume.
func TestNewMoveIgnoresTheOthers(t *testing.T) {
	w := newCopyWorld(t)
	var lookups []int
	for i := range 20 {
		w.create(fmt.Sprint("/", i), "", 1)
		w.lookups = 0
		w.expect("", "BeginMove&File=/%d&Pool=fast&Mover=%s", i, uuid.New())
		lookups = append(lookups, w.lookups)
	}
	if slices.Max(lookups) > lookups[0] {
		t.Errorf("the moves have looked up the space of %v volumes", lookups)
	}
}

func TestCopiesSpareTenants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCopyWorld(t)
		w.create("/tenant", "", 600)
		w.create("/read", "fast", 0)
		w.Must(t, fsm.Attach{Path: "/read", ReadOnly: true, Gateway: "g"})
		restore := w.beginRestore("/restored")
		w.Must(t, fsm.Claim{Reservation: restore, Gateway: "g"})
		plan := fmt.Sprintf("PlanCopy&UUID=%s&Bytes=%d", restore, 350<<20)
		grant := fmt.Sprintf("GrantCopy&UUID=%s&Least=%d", restore, 1<<20)
		written := func(mib uint64) { w.mib[w.Volume(t, "/restored").ID] = mib }

		// Neither a reader nor a copy is a tenant.
		w.expect("", "%s", plan)
		written(340)
		w.expect("", "%s", grant)

		// A writer in another pool on the same drives is one.
		w.Must(t, fsm.Attach{Path: "/tenant", Gateway: "g"})
		w.expect("only to 90% while other volumes on it are open for writing: add drives, or free space, or lift that limit with --fill", "%s", grant)
		w.expect("--fill", "%s", plan)
		written(299)
		w.expect("", "%s", grant)

		written(379)
		w.expect("", "%s&Fill=true", grant)
		written(380)
		w.expect("pool fast is full", "%s&Fill=true", grant)
	})
}
