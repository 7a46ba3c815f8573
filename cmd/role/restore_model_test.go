package role

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

var (
	restoreSeed  = testseed.Flag("restore-seed", "first seed of TestRestoreModel")
	restoreSeeds = flag.Uint64("restore-seeds", 3, "number of seeds of TestRestoreModel")
)

// Random operations run before and after a backup of the metadata, in every other run with a drive down. After the
// restore, each object of that backup has its true content or is marked, and only a changed object is marked.
func TestRestoreModel(t *testing.T) {
	skipIfShort(t)
	for seed := *restoreSeed; seed < *restoreSeed+*restoreSeeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				h := &lostHistory{views: startViews(t, scattered(1)[:8]...), rng: rand.New(rand.NewPCG(seed, 0))}
				h.run(seed%2 == 1)
				t.Logf("repeat with -restore-seed %d -restore-seeds 1; %+v", seed, h.counts)
			})
		})
	}
}

// A lostHistory is one run of TestRestoreModel.
type lostHistory struct {
	*views
	rng    *rand.Rand
	names  int
	backed map[string]*backedUp // by path; nil before the backup
	counts struct{ Steps, Intact, MarkedVolumes, MarkedSnapshots, Copies int }
}

// A backedUp is a volume that the backup of the metadata lists.
type backedUp struct {
	*modeled                    // the volume's latest content, even after its deletion
	listed   map[string]content // the snapshots in the backup

	deleted, rolledBack bool

	// former is the content before the first lost rollback, until a write follows that rollback. The restored
	// metadata may show it, as it would if the rollback had never happened.
	former content
}

func (h *lostHistory) run(driveDown bool) {
	for _, path := range []string{"/a", "/b"} {
		h.create(path, 1)
		h.write(path, h.places...)
		h.snapshot(path, "first")
	}
	h.play(30)
	backup := h.backupModel()

	h.play(10)
	if driveDown {
		h.stop(&h.chunkservers[1])
	}
	h.play(20)
	time.Sleep(time.Duration(h.rng.IntN(12_000)) * time.Millisecond) // before or after the purges and their compaction

	h.restore(backup)
	if driveDown {
		h.startChunkserver(1)
	}
	time.Sleep(time.Duration(h.rng.IntN(1500)) * time.Millisecond) // before, during or after the verification
	h.stop(&h.servers[0])
	h.startServer(0)
	h.awaitVerified()

	h.judgeAll()
	h.await("the purges of the restored cluster", h.idle)
	h.compare()
	h.useCopies()
}

// backupModel backs the metadata up, and remembers the objects that it lists.
func (h *lostHistory) backupModel() string {
	h.backed = make(map[string]*backedUp)
	for path, m := range h.volumes {
		h.backed[path] = &backedUp{modeled: m, listed: maps.Clone(m.snapshots)}
	}
	return h.backup()
}

func (h *lostHistory) play(steps int) {
	for range steps {
		path := pickKey(h.rng, h.volumes)
		switch n := h.rng.IntN(20); {
		case n < 6:
			h.change(path)
		case n < 10:
			h.snapshot(path, h.newName())
		case n < 13:
			h.dropSnapshot(path)
		case n < 15:
			h.rollBackSome(path)
		case n < 18:
			h.cloneSome(path)
		case n < 19:
			h.flatten(path)
			h.flattened(path)
		default:
			h.dropVolume(path)
		}
		h.counts.Steps++
	}
}

func pickKey[V any](rng *rand.Rand, m map[string]V) string {
	if len(m) == 0 {
		return ""
	}
	return slices.Sorted(maps.Keys(m))[rng.IntN(len(m))]
}

func (h *lostHistory) newName() string {
	h.names++
	return fmt.Sprint("n", h.names)
}

// change writes some blocks, and discards one. A flatten does not copy such a zero block.
func (h *lostHistory) change(path string) {
	for range 3 {
		h.write(path, h.places[h.rng.IntN(len(h.places))])
	}
	h.discard(path, h.places[h.rng.IntN(len(h.places))], chunk.BlockSize)
	if h.rng.IntN(2) == 0 {
		h.detach(path)
	}
	if b := h.backed[path]; b != nil {
		b.former = nil
	}
}

// dropSnapshot deletes a snapshot, after it has flattened that snapshot's clones.
func (h *lostHistory) dropSnapshot(path string) (name string) {
	name = pickKey(h.rng, h.volumes[path].snapshots)
	if name == "" {
		return ""
	}
	for _, clone := range slices.Sorted(maps.Keys(h.volumes)) {
		if h.volumes[clone].parent == path+"@"+name {
			h.flatten(clone)
			h.flattened(clone)
		}
	}
	h.deleteSnapshot(path, name)
	return name
}

func (h *lostHistory) rollBackSome(path string) {
	name := pickKey(h.rng, h.volumes[path].snapshots)
	if name == "" {
		return
	}
	if b := h.backed[path]; b != nil && !b.rolledBack {
		b.rolledBack, b.former = true, b.head
	}
	h.undo = new(uint64(h.rng.IntN(2)) * 3600)
	h.rollback(path, name, false)
}

func (h *lostHistory) cloneSome(path string) {
	if name := pickKey(h.rng, h.volumes[path].snapshots); name != "" {
		h.clone(path, name, "/"+h.newName())
	}
}

func (h *lostHistory) dropVolume(path string) {
	if len(h.volumes) == 1 {
		return
	}
	for h.dropSnapshot(path) != "" {
	}
	h.delete(path)
	h.purgeTrash()
	if b := h.backed[path]; b != nil {
		b.deleted = true
	}
}

// judgeAll checks each object of the backup, and leaves only the usable ones in the model.
func (h *lostHistory) judgeAll() {
	h.volumes = make(map[string]*modeled)
	for _, path := range slices.Sorted(maps.Keys(h.backed)) {
		b := h.backed[path]
		b.writer = nil
		usable := make(map[string]content)
		for _, name := range slices.Sorted(maps.Keys(b.listed)) {
			if h.judgeSnapshot(path, name, b) {
				usable[name] = b.listed[name]
			}
		}

		if h.judgeHead(path, b, usable) {
			h.volumes[path] = &modeled{head: b.head, snapshots: usable}
		}
	}
}

// judgeSnapshot checks a snapshot, and reports whether it is usable.
func (h *lostHistory) judgeSnapshot(path, name string, b *backedUp) bool {
	if h.snapshotStatus(path, name) == client.SnapshotDone {
		h.must(h.compareView(path, name, nil, b.listed[name]), "read a snapshot that is listed as ready")
		h.counts.Intact++
		return true
	}

	if _, remains := b.snapshots[name]; remains {
		h.t.Fatalf("%s@%s is marked, although it was not deleted", path, name)
	}
	h.expectUnusable(path, name)
	h.counts.MarkedSnapshots++
	return false
}

// judgeHead checks a head, repairs it by a rollback if it can, and reports whether it is usable then.
func (h *lostHistory) judgeHead(path string, b *backedUp, usable map[string]content) bool {
	mismatch := h.file(path).Mismatch
	if mismatch == "" {
		err := h.compareView(path, "", nil, b.head)
		if err != nil && b.former != nil {
			b.head = b.former
			err = h.compareView(path, "", nil, b.former)
		}
		h.must(err, "read a volume that is listed as ready")
		h.counts.Intact++
		return true
	}

	if !b.deleted && !(b.rolledBack && mismatch == client.MismatchRolledBack) {
		h.t.Fatalf("%s is marked as %s, although nothing of that kind has happened", path, mismatch)
	}
	h.expectUnusable(path, "")
	h.counts.MarkedVolumes++

	name := pickKey(h.rng, usable)
	if name == "" {
		return false
	}
	h.volumes[path] = &modeled{snapshots: usable}
	h.rollback(path, name, false)
	b.head = h.volumes[path].head
	return true
}

// useCopies clones, flattens and rolls back what has survived, and compares the results.
func (h *lostHistory) useCopies() {
	for _, path := range slices.Sorted(maps.Keys(h.volumes)) {
		name := pickKey(h.rng, h.volumes[path].snapshots)
		if name == "" {
			continue
		}
		clone := "/copy-of-" + strings.TrimPrefix(path, "/")
		h.clone(path, name, clone)
		h.flatten(clone)
		h.flattened(clone)
		h.rollback(path, name, false)
		h.write(path, h.places[0])
		h.counts.Copies += 2
	}
	h.await("the last purges", h.idle)
	h.compare()
}

// expectUnusable checks that nothing reads or copies a head or a snapshot.
func (v *views) expectUnusable(path, name string) {
	v.t.Helper()
	if open, err := v.session.Attach(v.ctx, wire.Open{Path: path, Snapshot: name, ReadOnly: true}); err == nil {
		v.t.Fatalf("%s@%s can be opened; its close returns %v", path, name, open.Close(v.ctx))
	}

	code, clone := client.InvalidStatus, client.CloneRequest{User: "ann", Source: path, Destination: "/refused", Lazy: true}
	if name == "" {
		_, err := v.users.CreateSnapshot(v.ctx, client.CreateSnapshotRequest{User: "ann", File: path, Name: "refused"})
		v.refused(err, code)
	} else {
		code, clone = client.InvalidSnapshot, client.CloneRequest{User: "ann", File: path, Name: name, Destination: "/refused"}
		_, err := v.users.Recover(v.ctx, client.RecoverRequest{User: "ann", File: path, Name: name})
		v.refused(err, code)
	}

	_, err := v.users.Clone(v.ctx, clone)
	v.refused(err, code)
	_, err = v.users.GetChangedRanges(v.ctx, client.ChangedRangesRequest{User: "ann", File: path, Name: name})
	v.refused(err, code)
}
