package role

import (
	"cmp"
	"context"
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
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var (
	restoreSeed  = testseed.Flag("restore-seed", "first seed of TestRestoreModel")
	restoreSeeds = flag.Uint64("restore-seeds", 3, "number of seeds of TestRestoreModel")
)

// Random operations run between several backups of the metadata, in every other run with a drive down. Some backups are
// then restored in a random order, and only the last restore is accepted. After each restore, each object of its backup
// has its true content or is marked. Only a changed object is marked, and a backup always gets the same marks.
func TestRestoreModel(t *testing.T) {
	tier.Full(t)
	for seed := *restoreSeed; seed < *restoreSeed+*restoreSeeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
				defer cancel()

				h := &lostHistory{views: startFleet(t, nil).views(ctx, scattered(1)[:8]...), rng: rand.New(rand.NewPCG(seed, 0))}
				defer func() { t.Logf("repeat with -restore-seed %d -restore-seeds 1; %+v", seed, h.counts) }()
				h.run(seed%2 == 1, int(seed%3))
			})
		})
	}
}

// A lostHistory is one run of TestRestoreModel.
type lostHistory struct {
	*views
	rng     *rand.Rand
	names   int
	sources []*source // from the oldest to the newest
	counts  struct {
		Steps, Intact, MarkedVolumes, MarkedSnapshots, Copies int

		// The unaccepted restores, by the age of their source relative to the accepted one.
		Earlier, Same, Later int
	}
}

// A source is a backup of the metadata.
type source struct {
	file   string
	backed map[string]*backedUp // by path
	marks  []string             // of its first restore; nil before that
}

// A backedUp is a volume that a source lists.
type backedUp struct {
	*modeled                    // the volume's latest content, even after its deletion
	listed   map[string]content // the snapshots in the backup

	deleted, rolledBack bool

	// former is the content before the first lost rollback, until a write follows that rollback. The restored
	// metadata may show it, as it would if the rollback had never happened.
	former content
}

// run plays a history with three sources, and accepts the restore of the source with the given number.
func (h *lostHistory) run(driveDown bool, accepted int) {
	h.playHistory(driveDown)
	writers := h.openWriters()

	order := h.rng.Perm(len(h.sources))[h.rng.IntN(2):]
	for i, number := range append(order, accepted) {
		h.restoreUnaccepted(h.sources[number].file, time.Now())
		if driveDown && i == 0 {
			h.startChunkserver(1)
		}
		time.Sleep(time.Duration(h.rng.IntN(1500)) * time.Millisecond) // before, during or after the verification
		h.stop(&h.servers[0])
		h.startServer(0)
		h.awaitVerified()

		if i < len(order) {
			h.lingerOn(h.sources[number], writers)
			h.countUnaccepted(number, accepted)
		}
	}

	h.accept()
	h.repair(h.judge(h.sources[accepted]))
	h.await("the purges of the restored cluster", h.idle)
	h.compare()
	h.useCopies()
}

// playHistory plays the time before the servers are lost.
func (h *lostHistory) playHistory(driveDown bool) {
	for _, path := range []string{"/a", "/b"} {
		h.create(path, 1)
		h.write(path, h.places...)
		h.snapshot(path, "first")
	}
	h.play(20)
	h.addSource()
	h.play(10)
	h.addSource()

	h.play(10)
	if driveDown {
		h.stop(&h.chunkservers[1])
	}
	h.play(10)
	h.addSource()
	h.play(10)
	time.Sleep(time.Duration(h.rng.IntN(12_000)) * time.Millisecond) // before or after the purges and their compaction
}

// addSource backs the metadata up, and remembers the objects that it lists.
func (h *lostHistory) addSource() {
	s := &source{file: h.backup(), backed: make(map[string]*backedUp)}
	for path, m := range h.volumes {
		s.backed[path] = &backedUp{modeled: m, listed: maps.Clone(m.snapshots)}
	}
	h.sources = append(h.sources, s)
}

// records returns the records of a volume in all sources that list it.
func (h *lostHistory) records(path string) (records []*backedUp) {
	for _, s := range h.sources {
		if b := s.backed[path]; b != nil {
			records = append(records, b)
		}
	}
	return records
}

func (h *lostHistory) openWriters() (writers []*volume.Volume) {
	for _, m := range h.volumes {
		if m.writer != nil {
			writers = append(writers, m.writer)
		}
	}
	return writers
}

// lingerOn looks at an unaccepted restore, tries to change it, and leaves the leader time for its duties. Sometimes a
// backup of that restore replaces its source.
func (h *lostHistory) lingerOn(s *source, writers []*volume.Volume) {
	h.judge(s)

	path := pickKey(h.rng, s.backed)
	h.expectNoWriter(path, writers...)
	h.expectWait("DeleteFile", "File="+path)
	h.expectWait("Recover", "File="+path, "Name="+cmp.Or(pickKey(h.rng, s.backed[path].listed), "none"))

	time.Sleep(time.Duration(h.rng.IntN(25)) * time.Second)
	if h.rng.IntN(3) == 0 {
		s.file = h.backup()
	}
}

func (h *lostHistory) countUnaccepted(number, accepted int) {
	switch {
	case number < accepted:
		h.counts.Earlier++
	case number > accepted:
		h.counts.Later++
	default:
		h.counts.Same++
	}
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
	for _, b := range h.records(path) {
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
	for _, b := range h.records(path) {
		if !b.rolledBack {
			b.rolledBack, b.former = true, b.head
		}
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
	for _, b := range h.records(path) {
		b.deleted = true
	}
}

// A judged is a volume after a restore. Its head is nil if that is marked, and it has only the usable snapshots.
type judged struct {
	modeled
	marked []string // the names of the other snapshots
}

// judge checks each object of a restored source, and returns its volumes by path. It only reads.
func (h *lostHistory) judge(s *source) map[string]*judged {
	volumes, marks := make(map[string]*judged), []string{}
	for _, path := range slices.Sorted(maps.Keys(s.backed)) {
		b, j := s.backed[path], &judged{snapshots: make(map[string]content)}
		for _, name := range slices.Sorted(maps.Keys(b.listed)) {
			if h.judgeSnapshot(path, name, b) {
				j.snapshots[name] = b.listed[name]
			} else {
				j.marked = append(j.marked, name)
			}
		}

		j.head, volumes[path] = h.judgeHead(path, b), j
		marks = append(marks, fmt.Sprint(path, ":", h.file(path).Mismatch, j.marked))
	}

	if s.marks != nil && !slices.Equal(marks, s.marks) {
		h.t.Fatalf("the marks are %v, but were %v after the first restore of this source", marks, s.marks)
	}
	s.marks = marks
	return volumes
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
	h.counts.MarkedSnapshots++
	return false
}

// judgeHead checks a head. It returns its content, or nil if it is marked.
func (h *lostHistory) judgeHead(path string, b *backedUp) content {
	mismatch := h.file(path).Mismatch
	if mismatch == "" {
		head := b.head
		err := h.compareHead(path, head)
		if err != nil && b.former != nil {
			head = b.former
			err = h.compareHead(path, head)
		}
		h.must(err, "read a volume that is listed as ready")
		h.counts.Intact++
		return head
	}

	if !b.deleted && !(b.rolledBack && mismatch == client.MismatchRolledBack) {
		h.t.Fatalf("%s is marked as %s, although nothing of that kind has happened", path, mismatch)
	}
	h.counts.MarkedVolumes++
	return nil
}

// repair checks that the marked objects are unusable, and rolls a marked head back if it can. It leaves only the usable
// objects in the model.
func (h *lostHistory) repair(volumes map[string]*judged) {
	h.volumes = make(map[string]*modeled)
	for _, path := range slices.Sorted(maps.Keys(volumes)) {
		j := volumes[path]
		for _, name := range j.marked {
			h.expectUnusable(path, name)
		}
		if j.head != nil {
			h.volumes[path] = &j.modeled
			continue
		}

		h.expectUnusable(path, "")
		if name := pickKey(h.rng, j.snapshots); name != "" {
			h.volumes[path] = &j.modeled
			h.rollback(path, name, false)
		}
	}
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
