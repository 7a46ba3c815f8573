package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
	"github.com/google/uuid"
	"pgregory.net/rapid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

var seedFlag = testseed.Flag("seed", "of the random logs")

func testSeed(t *testing.T) uint64 {
	seed := *seedFlag
	t.Logf("-seed %d", seed)
	return seed
}

// player generates random commands. It maintains the model, and the layers that chunkservers would
// store.
type player struct {
	t      failer
	intn   func(n int) int
	f      *FSM
	m      *model
	layers map[chunk.VolumeID]map[chunk.Seq]content
	time   uint64
	stamp  int // last value written

	upgraded bool    // to the newest format
	purges   []Purge // that a leader has begun
	flattens []flattening
	log      []LogEntry
}

type flattening struct {
	id    chunk.VolumeID
	views []*chunk.View
}

// failer is the common subset of testing.T and rapid.T.
type failer interface {
	Helper()
	Errorf(format string, args ...any)
	Fatal(args ...any)
	Fatalf(format string, args ...any)
}

func newPlayer(t failer, intn func(int) int, f *FSM) *player {
	p := &player{t: t, intn: intn, f: f, layers: map[chunk.VolumeID]map[chunk.Seq]content{}}
	settings := DefaultSettings(id(1))
	settings.SnapshotLimit = 3
	settings.Retention = uint64(100 * min(1, intn(3)))
	p.m = newModel(settings.SnapshotLimit, settings.Retention)
	p.apply(InitCluster{Time: 1, Settings: settings})
	p.upgraded = intn(2) == 0
	if p.upgraded {
		p.apply(Upgrade{Format: Format})
		p.m.keepsDeletedClones = true
	}

	// Something to begin with.
	dir := CreateDir{User: "ann", Path: "/d"}
	p.expect(dir)(p.m.createDir(dir))
	for _, path := range []string{"/a", "/d/a"} {
		v := CreateVolume{User: "ann", Path: path, Size: gib}
		p.expect(v)(p.m.createVolume(v))
		n := CreateSnapshot{User: "ann", Path: path, Name: "s", UUID: p.uuid()}
		p.expect(n)(p.m.createSnapshot(n))
	}
	return p
}

func (p *player) apply(c Command) Result {
	e := LogEntry{Index: p.f.Applied() + 1 + uint64(p.intn(2)), Data: Encode(c, Format)}
	p.log = append(p.log, e)
	before := p.accounts()
	r := p.f.Apply([]LogEntry{e})[0]
	p.checkQuotas(c, before)
	p.checkPrivacy(c, r.Err)
	return r
}

func pick[T any](p *player, from ...T) T { return from[p.intn(len(from))] }

// some returns a key of a map, now and then other.
func some[K comparable, V any](p *player, m map[K]V, other K, compare func(a, b K) int) K {
	keys := slices.SortedFunc(maps.Keys(m), compare)
	if len(keys) == 0 || p.intn(8) == 0 {
		return other
	}
	return pick(p, keys...)
}

func (p *player) user() string { return pick(p, "ann", "ann", "ann", "ann", "ann", "bob", Root) }

// path is one that may be free or not.
func (p *player) path() string {
	if p.intn(10) == 0 {
		return pick(p, "/d", "/d/e", "/a/x", "/no/x", RecycleBin, RecycleBin+"/x-1")
	}
	return pick(p, "/a", "/b", "/c", "/d/a", "/d/b", "/d/c")
}

// existing is mostly the path of a volume, one in the trash or another.
func (p *player) existing(trashed bool) string {
	paths := slices.DeleteFunc(slices.Sorted(maps.Keys(p.m.volumes)), func(path string) bool {
		return p.m.volumes[path].trash != "" != trashed
	})
	if len(paths) == 0 || p.intn(8) == 0 {
		return p.path()
	}
	return pick(p, paths...)
}

func (p *player) name() string { return pick(p, "s", "t") }

func (p *player) snapshot() uuid.UUID { return some(p, p.m.snapshots, id(99), byBytes) }

func (p *player) task() uuid.UUID { return some(p, p.m.tasks, id(99), byBytes) }

func byBytes(a, b uuid.UUID) int { return slices.Compare(a[:], b[:]) }

func (p *player) uuid() (u uuid.UUID) {
	p.time++
	return id(p.time)
}

// writer returns the token of a volume's writer after a cut, which is sometimes old or wrong.
func (p *player) writer(path string) chunk.Token {
	var w *mAttachment
	v := p.m.volumes[path]
	if v != nil {
		w, _ = p.m.heads(v)
	}
	if v != nil && p.intn(8) > 0 && w != nil {
		if !w.ahead || p.intn(2) == 0 {
			p.cut(w)
		}
		return w.token
	}
	guess := chunk.Token{Attachment: uint64(p.intn(3)), Seq: chunk.Seq(p.intn(3))}
	if w != nil && !w.ahead && guess == (chunk.Token{Attachment: w.token.Attachment, Seq: w.token.Seq + 1}) {
		p.cut(w) // the guess is right, and a leader knows that token only after the writer has advanced
	}
	return guess
}

// cut advances a writer to the next sequence number, after the state has caught up with the current
// one.
func (p *player) cut(w *mAttachment) {
	if w.ahead {
		c := Resume{Attachment: w.id, Seq: w.token.Seq}
		p.expect(c)(p.m.resume(c))
	}
	w.token.Seq++
	w.ahead, w.cut = true, w.of.data
}

// seq is the number that the holder of an attachment has come to.
func (p *player) seq(attachment uint64) chunk.Seq {
	if a := p.m.attached[attachment]; a != nil {
		return a.token.Seq
	}
	return 1
}

func (p *player) size() uint64 { return uint64(1+p.intn(3)) * gib }

// command applies a random command.
func (p *player) command() {
	p.time++
	if p.upgraded && p.intn(6) == 0 {
		p.reservations()
		return
	}
	if p.upgraded && p.intn(8) == 0 {
		p.holds()
		return
	}
	if p.upgraded && p.intn(8) == 0 {
		p.schedules()
		return
	}
	if p.upgraded && p.intn(12) == 0 {
		p.group()
		return
	}
	if p.upgraded && p.intn(30) == 0 {
		p.quotas()
		return
	}
	switch p.intn(23) {
	case 0, 1:
		c := CreateVolume{User: p.user(), Time: p.time, Path: p.path(), Size: p.size()}
		p.expect(c)(p.m.createVolume(c))
	case 2:
		c := CreateDir{User: p.user(), Time: p.time, Path: pick(p, "/d", "/d", p.path())}
		p.expect(c)(p.m.createDir(c))
	case 3, 20:
		c := Delete{User: p.user(), Time: p.time, Path: p.existing(p.intn(10) == 0), Clock: p.time}
		p.expect(c)(p.m.delete(c))
	case 4:
		c := RestoreFile{User: p.user(), Path: p.existing(true)}
		p.expect(c)(p.m.restoreFile(c))
	case 5:
		c := Rename{User: p.user(), Path: p.existing(p.intn(10) == 0), Destination: p.path()}
		p.expect(c)(p.m.rename(c))
	case 6:
		c := Extend{User: p.user(), Path: p.existing(p.intn(10) == 0), Size: p.size()}
		p.expect(c)(p.m.extend(c))
	case 7, 8:
		c := CreateSnapshot{User: p.user(), Time: p.time, Path: p.existing(p.intn(10) == 0), Name: p.name(), UUID: p.uuid()}
		c.Writer = p.writer(c.Path)
		if p.upgraded && p.intn(4) == 0 {
			c.MadeBy = ByBackup
		}
		p.expect(c)(p.m.createSnapshot(c))
	case 9:
		c := DeleteSnapshot{User: p.user(), Path: p.existing(p.intn(10) == 0), Name: p.name()}
		if p.intn(2) == 0 {
			c = DeleteSnapshot{User: c.User, UUID: p.snapshot(), Path: pick(p, "", "", "", c.Path)}
		}
		c.Held = p.upgraded && p.intn(2) == 0
		p.expect(c)(p.m.deleteSnapshot(c))
	case 10, 11, 12:
		c := p.clone()
		p.expect(c)(p.m.clone(c))
	case 13:
		c := Flatten{User: p.user(), Path: p.existing(p.intn(10) == 0)}
		if p.intn(2) == 0 {
			c = Flatten{User: c.User, UUID: p.task()}
		}
		p.expect(c)(p.m.flatten(c))
	case 14:
		c := Recover{User: p.user(), Time: p.time, Path: p.existing(p.intn(10) == 0), Name: p.name(), Lazy: p.intn(2) == 0, UUID: p.uuid()}
		if p.intn(2) == 0 {
			c.Snapshot, c.Destination = p.snapshot(), pick(p, "", "", p.existing(false))
		}
		if p.upgraded {
			undo := uint64(p.intn(50))
			c.Undo, c.Clock = &undo, p.time
		}
		p.expect(c)(p.m.recover(c))
	case 15:
		c := CleanTask{User: p.user(), UUID: p.task()}
		p.expect(c)(p.m.cleanTask(c))
	case 16, 17:
		p.attach()
	case 18:
		c := Resume{Attachment: some(p, p.m.attached, 99, cmp.Compare)}
		c.Seq = p.seq(c.Attachment)
		p.expect(c)(p.m.resume(c))
	case 19, 21:
		p.detach()
	case 22:
		before := p.time - min(p.time, uint64(p.intn(100)))
		c := ExpireTrash{Before: before, Clock: before}
		p.expect(c)(p.m.expireTrash(c))
	}
}

func (p *player) attach() {
	c := Reattach{Attach: Attach{Path: p.existing(p.intn(10) == 0), Snapshot: pick(p, "", "", p.name()), ReadOnly: p.intn(2) == 0, Gateway: "g", Session: id(1)}}
	if v := p.m.volumes[c.Path]; v != nil && p.upgraded && p.intn(2) == 0 {
		c.Line = some(p, v.past, 0, cmp.Compare)
	}
	if c.Line == 0 {
		p.expect(c.Attach)(p.m.attach(c))
	} else {
		p.expect(c)(p.m.attach(c))
	}
}

func (p *player) detach() {
	c := Detach{Attachment: some(p, p.m.attached, 99, cmp.Compare)}
	if p.intn(2) == 0 {
		c.Seq = p.seq(c.Attachment)
	}
	c.Closed = p.upgraded && p.intn(2) == 0
	p.expect(c)(p.m.detach(c))
}

func (p *player) clone() Clone {
	c := Clone{
		User: p.user(), Time: p.time, Path: p.existing(p.intn(10) == 0), Destination: p.path(),
		ReadOnly: p.intn(4) == 0, Lazy: p.intn(3) > 0, UUID: p.uuid(),
	}
	switch p.intn(4) {
	case 0, 3:
		c.Snapshot, c.Path = p.snapshot(), ""
	case 1:
		c.Name = p.name()
	case 2:
		c.Hidden = p.uuid()
		c.Writer = p.writer(c.Path)
	}
	return c
}

// step performs one random action: a command, or gateway or leader activity.
func (p *player) step() {
	switch p.intn(12) {
	case 0, 1, 2:
		p.write()
	case 3:
		p.f.View(p.begin)
	case 4:
		p.purge()
	case 5:
		p.flatten()
	default:
		p.command()
	}
}

// expect applies a command and compares the outcome with the model's.
func (p *player) expect(c Command) func(want Kind, effect func(any)) {
	return func(want Kind, effect func(any)) {
		p.t.Helper()
		r := p.apply(c)
		if got := kind(p.t, r.Err); got != want {
			p.t.Fatalf("%#v: %v (kind %d), want kind %d", c, r.Err, got, want)
		}
		if want == 0 {
			effect(r.Value)
		}
	}
}

// write makes a writer write a block or advance to the next sequence number.
func (p *player) write() {
	for _, n := range slices.Sorted(maps.Keys(p.m.attached)) {
		a := p.m.attached[n]
		if a.readOnly || p.intn(2) == 0 {
			continue
		}
		if p.intn(4) == 0 {
			p.cut(a)
		}
		p.stamp++
		b := p.intn(blocks)
		a.of.data[b] = p.stamp
		p.put(a.of.id, a.token.Seq, b, p.stamp)
	}
}

func (p *player) put(id chunk.VolumeID, seq chunk.Seq, b, value int) {
	if p.layers[id] == nil {
		p.layers[id] = map[chunk.Seq]content{}
	}
	layer := p.layers[id][seq]
	layer[b] = value
	p.layers[id][seq] = layer
}

// own returns the layer that a view has a block from, or false if it would be
// read from the parent.
func (p *player) own(v *chunk.View, b int) (chunk.Seq, bool) {
	top, ok := chunk.Seq(0), false
	for seq, layer := range p.layers[v.Volume()] {
		if layer[b] != 0 && v.Lineage().Sees(seq) && (!ok || seq > top) {
			top, ok = seq, true
		}
	}
	return top, ok
}

func (p *player) read(v *chunk.View) (c content) {
	for b := range blocks {
		for at := v; at != nil; at = at.Parent() {
			if seq, ok := p.own(at, b); ok {
				c[b] = p.layers[at.Volume()][seq][b]
				break
			}
		}
	}
	return c
}

// begin looks for work, as a leader does; it is done at some later step.
func (p *player) begin(s *State) error {
	if purges := s.Purges(0, 100); len(purges) > 0 {
		work, err := s.Purge(pick(p, purges...))
		if err != nil {
			p.t.Fatal(err)
		}
		p.purges = append(p.purges, work)
	}
	if clones := s.Flattening(0, 100); len(clones) > 0 {
		n := pick(p, clones...)
		views, err := s.FlattenViews(n)
		if err != nil {
			p.t.Fatal(err)
		}
		p.flattens = append(p.flattens, flattening{n, views})
	}
	return nil
}

// purge does a purge that was begun, and reports it, or is cut off before that.
func (p *player) purge() {
	if len(p.purges) == 0 {
		return
	}
	if err := p.f.View(p.checkOrders); err != nil {
		p.t.Fatal(err)
	}
	i := p.intn(len(p.purges))
	work := p.purges[i]
	p.purges = slices.Delete(p.purges, i, i+1)
	p.free(work)
	if p.intn(4) > 0 {
		p.purged(work)
	}
}

// free applies a purge to the layers. No flatten runs concurrently with the purge of an entire
// volume.
func (p *player) free(work Purge) {
	if work.Volume.Purging {
		p.flattens = slices.DeleteFunc(p.flattens, func(f flattening) bool { return f.id == work.Volume.ID })
	}
	for b := range blocks {
		selected := false // each block stands for a chunk
		for seq, layer := range p.layers[work.Volume.ID] {
			selected = selected || layer[b] != 0 && inRanges(seq, work.Ranges)
		}
		if !selected {
			continue
		}
		for seq, layer := range p.layers[work.Volume.ID] {
			if seq <= work.UpTo && layer[b] != 0 && !p.reached(work.Views, seq, b) {
				p.put(work.Volume.ID, seq, b, 0)
			}
		}
	}
}

// reached reports whether any of the views has a block from a layer.
func (p *player) reached(views []*chunk.View, seq chunk.Seq, b int) bool {
	return slices.ContainsFunc(views, func(v *chunk.View) bool {
		top, ok := p.own(v, b)
		return ok && top == seq
	})
}

func (p *player) purged(work Purge) {
	p.apply(PurgeProgress{Snapshots: work.Snapshots, Percent: 50})
	if r := p.apply(work.Done()); r.Err != nil {
		p.t.Fatalf("%#v: %v", work.Done(), r.Err)
	}
	for _, n := range work.Snapshots {
		delete(p.m.snapshots, n)
	}
}

// settle sweeps, detaches all clients and purges again. No garbage may remain after either step.
func (p *player) settle() {
	p.sweep()
	for n := range p.m.attached {
		p.apply(Detach{Attachment: n})
	}
	clear(p.m.attached)
	p.purgeAll()
	p.compare()
}

// sweep purges both recorded garbage and erosion.
func (p *player) sweep() {
	p.time++
	p.apply(Sweep{Time: p.time, Clock: p.time})
	p.purgeAll()
}

// purgeAll runs purges until none is left, then checks for garbage below the layers of writers
// that are ahead.
func (p *player) purgeAll() {
	for {
		var work Purge
		p.f.View(func(s *State) (err error) {
			if volumes := s.Purges(0, 100); len(volumes) > 0 {
				work, err = s.Purge(volumes[0])
			}
			return err
		})
		if work.Volume.ID == 0 {
			break
		}
		p.free(work)
		p.purged(work)
	}
	p.f.View(func(s *State) error {
		for n, layers := range p.layers {
			work, err := s.Purge(n)
			for seq, layer := range layers {
				for b := range blocks {
					if layer[b] != 0 && (err != nil || seq <= work.UpTo && !p.reached(work.Views, seq, b)) {
						p.t.Fatalf("block %d of layer %d of volume %d is garbage for ever", b, seq, n)
					}
				}
			}
		}
		return nil
	})
}

// flatten does a flattening that was begun, and reports it, or is cut off.
func (p *player) flatten() {
	if len(p.flattens) == 0 {
		return
	}
	i := p.intn(len(p.flattens))
	work := p.flattens[i]
	p.flattens = slices.Delete(p.flattens, i, i+1)
	p.copyUp(work)
	if p.intn(4) == 0 {
		p.apply(FlattenProgress{Volume: work.id, Percent: p.intn(101)})
		return
	}
	c := FlattenDone{Volume: work.id}
	want, effect := p.m.flattenDone(c)
	r := p.apply(c)
	if got := kind(p.t, r.Err); got != want && got != NotExist {
		p.t.Fatalf("%#v: %v, want kind %d", c, r.Err, want)
	}
	if want == 0 {
		effect(nil)
	}
}

// copyUp applies a flatten to the layers.
func (p *player) copyUp(work flattening) {
	for b := range blocks {
		for _, v := range work.views {
			if _, ok := p.own(v, b); !ok && v.Parent() != nil {
				p.put(work.id, 0, b, p.read(v)[b])
			}
		}
	}
}

// compare compares the whole state with the model.
func (p *player) compare() {
	if err := p.f.Check(); err != nil {
		p.t.Fatalf("Check: %v", err)
	}
	p.f.View(func(s *State) error {
		p.compareVolumes(s)
		p.compareList(s)
		p.compareSnapshots(s)
		p.compareTasks(s)
		p.compareReservations(s)
		for _, a := range p.m.attached {
			if a.readOnly {
				p.same(fmt.Sprintf("reader %d", a.id), a.data, p.read(a.view))
			}
		}
		if got := len(s.Attachments()); got != len(p.m.attached) {
			p.t.Fatalf("%d attachments, want %d", got, len(p.m.attached))
		}
		return nil
	})
}

func (p *player) same(what string, want, got any) {
	if diff := gocmp.Diff(want, got); diff != "" {
		p.t.Fatalf("%s (-want +got):\n%s", what, diff)
	}
}

var everything = Page{Limit: 1000}

// compareList checks a random user's listing of a random directory: the user's own entries, and the
// directories that lead to them.
func (p *player) compareList(s *State) {
	if s.Format() < 3 {
		return
	}
	user, dir := pick(p, "ann", "bob", "eve"), pick(p, slices.Sorted(maps.Keys(p.m.dirs))...)
	leads := func(path string) bool {
		theirs := func(owner, below string) bool { return owner == user && strings.HasPrefix(below, path+"/") }
		for dir, owner := range p.m.dirs {
			if theirs(owner, dir) {
				return true
			}
		}
		for _, v := range p.m.volumes {
			if theirs(v.user, v.path) {
				return true
			}
		}
		return path == RecycleBin
	}
	want, _, err := s.List(Root, dir, everything)
	if err != nil {
		p.t.Fatal(err)
	}
	want = slices.DeleteFunc(want, func(f File) bool { return f.owner() != user && (f.Directory == nil || !leads(f.Directory.Path)) })
	offset, limit := p.intn(len(want)+1), p.intn(4)
	for _, page := range []Page{everything, {Offset: offset, Limit: limit}} {
		got, total, err := s.List(user, dir, page)
		if err != nil || total != len(want) {
			p.t.Fatalf("%s sees %d things in %s, want %d: %v", user, total, dir, len(want), err)
		}
		p.same(fmt.Sprintf("%s sees in %s, %+v", user, dir, page), want[page.Offset:min(page.Offset+page.Limit, len(want))], got)
	}
}

func (p *player) compareVolumes(s *State) {
	names := map[string]bool{}
	for dir := range p.m.dirs {
		files, total, err := s.List(Root, dir, everything)
		if err != nil || total != len(files) {
			p.t.Fatalf("list of %s: %d of %d, %v", dir, len(files), total, err)
		}
		for _, f := range files {
			if f.Directory != nil {
				names[f.Directory.Path] = true
				p.same(f.Directory.Path, p.m.dirs[f.Directory.Path], f.Directory.User)
			} else {
				names[f.Volume.Path] = true
				p.compareVolume(s, *f.Volume)
			}
		}
	}
	if want := len(p.m.dirs) - 1 + len(p.m.volumes); len(names) != want {
		p.t.Fatalf("names %v, want %d", names, want)
	}
}

func (p *player) compareVolume(s *State, v Volume) {
	want := p.m.volumes[v.Path]
	if want == nil {
		p.t.Fatalf("there is a volume at %s", v.Path)
	}
	type summary struct {
		ID       chunk.VolumeID
		User     string
		Size     uint64
		ReadOnly bool
		Status   VolumeStatus
		Trash    bool
		Limit    chunk.Limit
	}
	status := VolumeDone
	if want.flattening {
		status = VolumeFlattening
	} else if want.parent != nil {
		status = VolumeUnflattened
	}
	p.same(v.Path,
		summary{want.id, want.user, want.size, want.readOnly, status, want.trash != "", want.limit},
		summary{v.ID, v.User, v.Size, v.ReadOnly, v.Status(), v.Trash != nil, v.Limit})
	p.same("content of "+v.Path, want.data, p.read(s.headView(v)))
	p.same("schedule of "+v.Path, want.schedule, v.Schedule)
	if n := p.m.snapshots[v.Saved]; n != nil {
		p.same("what is saved of "+v.Path, want.data, n.data)
	}
	clones := 0
	for _, other := range p.m.volumes {
		if other.parent != nil && other.parent.of == want && other.trash == "" {
			clones++
		}
	}
	if got, err := s.Children(Root, v.Path, ""); err != nil || len(got) != clones {
		p.t.Fatalf("%d children of %s, %v, want %d", len(got), v.Path, err, clones)
	}
}

func (p *player) compareSnapshots(s *State) {
	visible, made := 0, 0
	for _, n := range p.m.snapshots {
		if !n.deleting || p.m.pinned(n) {
			p.same("content of snapshot "+n.name+" of "+n.of.path, n.data, p.read(s.snapshotView(s.snapshot(n.id))))
		}
		if n.hidden {
			continue
		}
		if n.maker == ByUser {
			visible++
		} else {
			made++
		}
		got, err := s.Snapshot(n.of.user, n.of.path, n.name)
		if err != nil || got.UUID != n.id || got.Size != n.size || got.MadeBy != n.maker || (got.Status == SnapshotDeleting) != n.deleting {
			p.t.Fatalf("snapshot %+v, %v, want %+v", got, err, n)
		}
		p.compareHolds(got, n)
	}
	byUser, byPath, all := 0, 0, 0
	for _, user := range []string{"ann", "bob", Root} {
		_, n, _ := s.Snapshots(SnapshotFilter{User: user}, everything)
		byUser += n
	}
	for path := range p.m.volumes {
		list, n, _ := s.Snapshots(SnapshotFilter{Path: path}, everything)
		byPath += n
		if !slices.IsSortedFunc(list, func(a, b Snapshot) int { return int(a.Seq) - int(b.Seq) }) {
			p.t.Fatalf("snapshots of %s are out of order: %+v", path, list)
		}
		_, n, _ = s.Snapshots(SnapshotFilter{Path: path, Made: true}, everything)
		all += n
	}
	checkListOfMade(p.t, s, slices.Collect(maps.Keys(p.m.volumes)))
	_, total, _ := s.Snapshots(SnapshotFilter{}, everything)
	if total != visible || byUser != visible || byPath != visible || all != visible+made {
		p.t.Fatalf("%d snapshots, %d by user, %d by volume, want %d; %d including system snapshots, want %d more", total, byUser, byPath, visible, all, made)
	}
}

func (p *player) compareTasks(s *State) {
	list, total, _ := s.Tasks(TaskFilter{}, everything)
	if total != len(p.m.tasks) || len(list) != total {
		p.t.Fatalf("%d tasks, want %d", total, len(p.m.tasks))
	}
	for _, t := range list {
		want := p.m.tasks[t.UUID]
		if want == nil {
			p.t.Fatalf("there is a task %+v", t)
		}
		status, progress := TaskDone, t.Progress == 100
		if p.m.running(want) && want.of.flattening {
			status, progress = TaskCloning, t.Progress >= 5 && t.Progress <= 95
		} else if p.m.running(want) {
			status, progress = TaskMetaInstalled, t.Progress == 5
		}
		if t.Status != status || !progress || t.User != want.user || t.Source != want.source || t.Destination != want.destination || t.Lazy != want.lazy {
			p.t.Fatalf("task %+v, want %+v with status %d", t, want, status)
		}
	}
}

// For any interleaving of users, gateways and leaders, the state matches the model and the
// invariants hold. Every view reads the right data, even from layers that delayed or interrupted
// jobs have modified.
func TestModel(t *testing.T) {
	t.Parallel()
	testseed.Check(t, func(rt *rapid.T) { play(t, rt, 120, (*player).step) })
}

// play runs a new player for up to the given number of random steps.
func play(t *testing.T, rt *rapid.T, steps int, step func(*player)) {
	f, err := Open(filepath.Join(t.TempDir(), "state"))
	if err != nil {
		rt.Fatal(err)
	}
	defer f.Close()
	f.db.NoSync = true
	p := newPlayer(rt, func(n int) int { return rapid.IntRange(0, n-1).Draw(rt, "n") }, f)
	for i := range rapid.IntRange(1, steps).Draw(rt, "steps") {
		step(p)
		if i%5 == 0 { // to compare takes most of the time
			p.compare()
		}
	}
	p.settle()
	checkSizeCount(t, f)
}

// randomLog returns the log of a random run.
func randomLog(t *testing.T, rng *rand.Rand, n int) []LogEntry {
	p := newPlayer(t, rng.IntN, open(t))
	for i := 0; len(p.log) < n; i++ {
		p.step()
		if i%20 == 0 {
			p.compare()
		}
		if i%40 == 0 {
			p.sweep()
		}
	}
	p.settle()
	return p.log
}
