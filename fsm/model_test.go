package fsm

import (
	"slices"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// model is a second implementation of the rules, with plain maps and pointers. It stores the
// content of each volume and snapshot as a value instead of as layers. Its methods return the Kind
// with which a command is rejected, or 0, and a function that applies its effect.
type model struct {
	limit     int
	retention uint64
	dirs      map[string]string // path -> owner
	volumes   map[string]*mVolume
	snapshots map[uuid.UUID]*mSnapshot
	tasks     map[uuid.UUID]*mTask
	attached  map[uint64]*mAttachment
	reserved  map[uuid.UUID]*mReservation
	accounts  map[string]Account // quotas and used space; the Size is not kept
	clock     uint64
	made      int // snapshots so far

	keepsDeletedClones bool // when their source is deleted
}

const blocks = 3

type content [blocks]int

type mVolume struct {
	id         chunk.VolumeID
	path, user string
	was        string
	size       uint64
	data       content
	readOnly   bool
	parent     *mSnapshot
	flattening bool
	origin     Clone  // as it was given, if it is a clone
	source     string // of the origin
	task       *mTask // of the origin
	recovered  *mTask
	trash      string // where it was
	trashTime  uint64
	past       map[uint64]past // attachments of its head
	mark       Mark
	schedule   *Schedule
	limit      chunk.Limit
}

// past is whether an attachment that has ended would find the head as it left it.
type past int

const (
	changedSinceThen past = iota
	readSince
	wroteLast
)

// change notes that no attachment so far would.
func (v *mVolume) change() {
	for id := range v.past {
		v.past[id] = changedSinceThen
	}
}

type mSnapshot struct {
	id       uuid.UUID
	name     string
	of       *mVolume
	data     content
	size     uint64
	deleting bool
	hidden   bool
	holds    map[string]uint64 // by owner, until when
	maker    Maker
	order    int // in which it was made
	time     uint64
	until    uint64 // 0: for ever
	group    uuid.UUID
}

type mTask struct {
	id          uuid.UUID
	user        string
	source      string
	destination string
	of          *mVolume
	recover     bool
	lazy        bool
}

type mAttachment struct {
	id       uint64
	of       *mVolume
	snapshot *mSnapshot
	readOnly bool
	data     content     // what a reader sees
	view     *chunk.View // as it was given to the reader

	reservation *mReservation // that it was given for

	// Of a writer.
	token chunk.Token // that it writes with
	ahead bool        // of the volume, by one
	cut   content     // what was written with smaller numbers
}

func newModel(limit int, retention uint64) *model {
	return &model{
		limit: limit, retention: retention,
		dirs:      map[string]string{"/": Root, RecycleBin: Root},
		volumes:   map[string]*mVolume{},
		snapshots: map[uuid.UUID]*mSnapshot{},
		tasks:     map[uuid.UUID]*mTask{},
		attached:  map[uint64]*mAttachment{},
		reserved:  map[uuid.UUID]*mReservation{},
		accounts:  map[string]Account{},
	}
}

func (m *model) exists(path string) bool { return m.dirs[path] != "" || m.volumes[path] != nil }

// inside returns the two checks of the directory in which path would be created.
func (m *model) inside(path string) (exists, admits func(user string) Kind) {
	dir, _ := split(path)
	exists = func(string) Kind {
		switch {
		case m.volumes[dir] != nil:
			return InvalidArgument
		case m.dirs[dir] == "":
			return NotExist
		}
		return 0
	}
	admits = func(user string) Kind {
		switch {
		case dir == "/":
			return 0
		case user != Root && m.dirs[dir] != user:
			return NotOwner
		case dir == RecycleBin:
			return Unsupported
		}
		return 0
	}
	return exists, admits
}

func firstOf(kinds ...Kind) Kind {
	for _, k := range kinds {
		if k != 0 {
			return k
		}
	}
	return 0
}

func when(condition bool, k Kind) Kind {
	if condition {
		return k
	}
	return 0
}

// live finds a volume that user may change.
func (m *model) live(user, path string) (*mVolume, Kind) {
	v := m.volumes[path]
	switch owner := m.dirs[path]; {
	case v == nil && owner == "":
		return nil, NotExist
	case v == nil && user != Root && user != owner:
		return nil, NotOwner
	case v == nil:
		return nil, Unsupported
	case user != Root && user != v.user:
		return nil, NotOwner
	case v.trash != "":
		return nil, BadStatus
	}
	return v, 0
}

// snapshotsOf returns the snapshots of a volume: those of users, those that are hidden, and those
// that the system made.
func (m *model) snapshotsOf(v *mVolume) (visible, hidden, made []*mSnapshot) {
	for _, n := range m.snapshots {
		switch {
		case n.of != v:
		case n.hidden:
			hidden = append(hidden, n)
		case n.maker != ByUser:
			made = append(made, n)
		default:
			visible = append(visible, n)
		}
	}
	return visible, hidden, made
}

// take snapshots the current contents of a volume.
func (m *model) take(v *mVolume, n mSnapshot) *mSnapshot {
	m.made++
	n.of, n.data, n.size, n.order = v, m.frozen(v), v.size, m.made
	m.snapshots[n.id] = &n
	return &n
}

func (m *model) named(path, name string) *mSnapshot {
	for _, n := range m.snapshots {
		if n.of.path == path && n.name == name && !n.hidden {
			return n
		}
	}
	return nil
}

// clones of a snapshot, live or in the trash.
func (m *model) clones(n *mSnapshot, trashed bool) (clones []*mVolume) {
	for _, v := range m.volumes {
		if v.parent == n && (v.trash != "") == trashed {
			clones = append(clones, v)
		}
	}
	return clones
}

func (m *model) heads(v *mVolume) (writer *mAttachment, readers int) {
	for _, a := range m.attached {
		if a.of == v && a.snapshot == nil && a.readOnly {
			readers++
		} else if a.of == v && a.snapshot == nil {
			writer = a
		}
	}
	return writer, readers
}

func (m *model) pinned(n *mSnapshot) bool {
	for _, a := range m.attached {
		if a.snapshot == n {
			return true
		}
	}
	return false
}

// idle returns the reason why a volume cannot be deleted or rolled back, or 0.
func (m *model) idle(v *mVolume) Kind {
	return firstOf(when(v.flattening, Occupied), m.barred(v, false), m.vacant(v, false))
}

// drop makes a volume disappear, with its deleted clones and the hidden snapshot that it used last.
func (m *model) drop(v *mVolume) {
	m.dropClones(v)
	delete(m.volumes, v.path)
	for id, n := range m.snapshots {
		if n.of == v {
			delete(m.snapshots, id)
		}
	}
	m.unhide(v.parent)
}

func (m *model) dropClones(v *mVolume) {
	for _, clone := range m.volumes {
		if clone.parent != nil && clone.parent.of == v {
			m.drop(clone)
		}
	}
}

func (m *model) unhide(n *mSnapshot) {
	if n != nil && n.hidden && len(m.clones(n, true))+len(m.clones(n, false)) == 0 {
		delete(m.snapshots, n.id)
	}
}

func (m *model) createVolume(c CreateVolume) (Kind, func(any)) {
	exists, admits := m.inside(c.Path)
	if k := firstOf(exists(c.User), admits(c.User)); k != 0 {
		return k, nil
	}
	if m.exists(c.Path) {
		v := m.volumes[c.Path]
		return when(v == nil || v.user != c.User || v.size != c.Size || v.task != nil, Exists), func(any) {}
	}
	return m.afford(c.User, c.Size), func(value any) {
		m.volumes[c.Path] = &mVolume{id: value.(Volume).ID, path: c.Path, user: c.User, size: c.Size, past: map[uint64]past{}}
	}
}

func (m *model) createDir(c CreateDir) (Kind, func(any)) {
	exists, admits := m.inside(c.Path)
	if k := firstOf(exists(c.User), admits(c.User)); k != 0 {
		return k, nil
	}
	if m.exists(c.Path) {
		return when(m.dirs[c.Path] != c.User, Exists), func(any) {}
	}
	return 0, func(any) { m.dirs[c.Path] = c.User }
}

func (m *model) delete(c Delete) (Kind, func(any)) {
	if owner := m.dirs[c.Path]; owner != "" {
		full := false
		for path := range m.dirs {
			dir, _ := split(path)
			full = full || path != "/" && dir == c.Path
		}
		for path := range m.volumes {
			dir, _ := split(path)
			full = full || dir == c.Path
		}
		return firstOf(
			when(c.User != Root && c.User != owner, NotOwner),
			when(c.Path == "/" || c.Path == RecycleBin, Unsupported),
			when(full, BadStatus),
		), func(any) { delete(m.dirs, c.Path) }
	}
	v := m.volumes[c.Path]
	switch {
	case v == nil:
		return 0, func(any) {}
	case c.User != Root && c.User != v.user:
		return NotOwner, nil
	case v.trash != "":
		return 0, func(any) { m.drop(v) }
	}
	visible, hidden, made := m.snapshotsOf(v)
	others := append(hidden, made...)
	used := slices.ContainsFunc(others, func(n *mSnapshot) bool { return len(m.clones(n, false)) > 0 })
	return firstOf(
			when(len(visible) > 0 || used, UnderSnapshot), m.idle(v),
			when(slices.ContainsFunc(others, m.kept), Reserved), when(slices.ContainsFunc(others, m.pinned), Occupied),
		), func(any) {
			if !m.keepsDeletedClones {
				m.dropClones(v)
			}
			if v.parent != nil {
				delete(m.tasks, v.task.id)
			}
			if m.retention == 0 {
				m.drop(v)
				return
			}
			delete(m.volumes, v.path)
			_, name := split(v.path)
			v.trash, v.trashTime = v.path, c.Time
			v.path = RecycleBin + "/" + TrashName(name, v.id)
			m.volumes[v.path] = v
		}
}

// moved finds the volume at destination if it came there from path.
func (m *model) moved(user, path, destination string) bool {
	v := m.volumes[destination]
	return !m.exists(path) && v != nil && v.was == path && (user == Root || user == v.user)
}

func (m *model) move(v *mVolume, path string) {
	for id, t := range m.tasks {
		if t.destination == path && t.of != v {
			delete(m.tasks, id)
		}
		if t.destination == v.path && t.of == v {
			t.destination = path
		}
	}
	delete(m.volumes, v.path)
	v.was, v.path = v.path, path
	m.volumes[path] = v
}

func (m *model) restoreFile(c RestoreFile) (Kind, func(any)) {
	for path := range m.volumes {
		if dir, _ := split(c.Path); dir == RecycleBin && m.moved(c.User, c.Path, path) && m.volumes[path].trash == "" {
			return 0, func(any) {}
		}
	}
	if _, k := m.live(c.User, c.Path); k != BadStatus {
		return firstOf(k, BadStatus), nil
	}
	v := m.volumes[c.Path]
	exists, admits := m.inside(v.trash)
	sourceDeleted := v.parent != nil && v.parent.of.trash != ""
	return firstOf(when(sourceDeleted, BadStatus), exists(c.User), admits(c.User), when(m.exists(v.trash), Exists), m.fits(v.user, v.size)), func(any) {
		path := v.trash
		v.trash = ""
		m.move(v, path)
		if v.parent != nil {
			m.tasks[v.task.id] = v.task
		}
	}
}

func (m *model) rename(c Rename) (Kind, func(any)) {
	if m.moved(c.User, c.Path, c.Destination) {
		return 0, func(any) {}
	}
	exists, admits := m.inside(c.Destination)
	v, k := m.live(c.User, c.Path)
	if k == NotExist {
		return k, nil
	}
	if k := exists(c.User); k != 0 {
		return k, nil
	}
	if k == NotOwner {
		return k, nil
	}
	if k := firstOf(admits(c.User), k); k != 0 {
		return k, nil
	}
	if c.Path == c.Destination {
		return 0, func(any) {}
	}
	return firstOf(when(v.flattening, BadStatus), when(m.exists(c.Destination), Exists)),
		func(any) { m.move(v, c.Destination) }
}

func (m *model) extend(c Extend) (Kind, func(any)) {
	v, k := m.live(c.User, c.Path)
	if k != 0 {
		return k, nil
	}
	if v.size == c.Size {
		return 0, func(any) {}
	}
	return firstOf(when(c.Size < v.size, InvalidArgument), when(v.flattening, BadStatus), m.afford(v.user, c.Size-v.size)),
		func(any) { v.size, v.recovered = c.Size, nil; v.change() }
}

// freezable returns the reason why no snapshot can be taken, or 0.
func (m *model) freezable(v *mVolume, writer chunk.Token, by Maker) Kind {
	visible, hidden, _ := m.snapshotsOf(v)
	w, _ := m.heads(v)
	return firstOf(
		when(v.mark != "", BadStatus),
		when(by == ByUser && len(visible)+len(hidden) >= m.limit, SnapshotLimit),
		when(w != nil && (!w.ahead || w.token != writer), Stale),
	)
}

func (m *model) createSnapshot(c CreateSnapshot) (Kind, func(any)) {
	v, k := m.live(c.User, c.Path)
	if k != 0 {
		return k, nil
	}
	if n := m.named(c.Path, c.Name); n != nil {
		return when(n.deleting || n.maker != c.MadeBy, Exists), func(any) {}
	}
	quota := when(c.MadeBy == ByUser || m.pinnedBy(v, ByBackup) >= maxPinnedOverQuota, m.afford(v.user, 0))
	return firstOf(quota, m.freezable(v, c.Writer, c.MadeBy)), func(any) { m.take(v, mSnapshot{id: c.UUID, name: c.Name, maker: c.MadeBy}) }
}

// frozen returns the contents that a snapshot taken now would have.
func (m *model) frozen(v *mVolume) content {
	if w, _ := m.heads(v); w != nil {
		w.ahead = false
		return w.cut
	}
	return v.data
}

func (m *model) deleteSnapshot(c DeleteSnapshot) (Kind, func(any)) {
	n := m.snapshots[c.UUID]
	if c.UUID == uuid.Nil {
		if n = m.named(c.Path, c.Name); n == nil && m.dirs[c.Path] != "" {
			_, k := m.live(c.User, c.Path)
			return k, nil
		}
	}
	if n == nil || n.hidden {
		return 0, func(any) {}
	}
	return firstOf(
			when(c.User != Root && c.User != n.of.user, NotOwner),
			when(c.UUID != uuid.Nil && c.Path != "" && c.Path != n.of.path, NameMismatch),
			when(len(m.clones(n, false)) > 0 || m.kept(n) || len(n.holds) > 0 && !c.Held, SnapshotInUse),
		), func(any) {
			for _, clone := range m.clones(n, true) {
				m.drop(clone)
			}
			n.deleting, n.holds = true, nil
		}
}

// kept reports whether a snapshot is reserved.
func (m *model) kept(n *mSnapshot) bool {
	for _, r := range m.reserved {
		if r.snapshot == n {
			return true
		}
	}
	return false
}

// snapshot finds the source snapshot of a clone or recover request.
func (m *model) snapshot(user string, id uuid.UUID, path, name string) (*mSnapshot, Kind) {
	n := m.snapshots[id]
	if id == uuid.Nil {
		if n = m.named(path, name); n == nil && m.dirs[path] != "" {
			return nil, firstOf(when(user != Root && user != m.dirs[path], NotOwner), Unsupported)
		}
	}
	return n, when(n == nil || n.hidden, NotExist)
}

func (m *model) clone(c Clone) (Kind, func(any)) {
	var n *mSnapshot
	var from *mVolume
	var k Kind
	source := c.Path
	if c.Snapshot != uuid.Nil || c.Name != "" {
		if n, k = m.snapshot(Root, c.Snapshot, c.Path, c.Name); n != nil {
			from, source = n.of, n.id.String()
		} else if c.Snapshot != uuid.Nil {
			source = c.Snapshot.String()
		} else {
			source = ""
		}
	} else if from = m.volumes[c.Path]; from == nil {
		if _, k = m.live(c.User, c.Path); k == 0 {
			k = NotExist
		}
	}
	there := m.volumes[c.Destination]
	if there != nil && there.task != nil && there.user == c.User && there.source == source &&
		there.origin.ReadOnly == c.ReadOnly {
		return 0, func(any) {}
	}
	exists, admits := m.inside(c.Destination)
	if k := firstOf(k, exists(c.User)); k != 0 {
		return k, nil
	}
	size := from.size
	if n != nil {
		size = n.size
	}
	k = firstOf(
		when(c.User != Root && c.User != from.user, NotOwner),
		admits(c.User),
		when(from.trash != "", BadStatus),
		when(n != nil && n.deleting, InvalidSnapshot),
		when(m.exists(c.Destination), Exists),
		m.afford(c.User, size),
		when(n == nil && k == 0, m.freezable(from, c.Writer, ByUser)),
	)
	return k, func(value any) {
		if n == nil {
			n = m.take(from, mSnapshot{id: c.Hidden, hidden: true})
		}
		v := &mVolume{
			past: map[uint64]past{},
			id:   value.(Task).Volume, path: c.Destination, user: c.User, size: n.size, data: n.data, readOnly: c.ReadOnly,
			parent: n, flattening: !c.Lazy, origin: c, source: source, limit: from.limit,
		}
		v.task = &mTask{id: c.UUID, user: c.User, source: source, destination: c.Destination, of: v, lazy: c.Lazy}
		m.volumes[v.path] = v
		m.record(v.task)
	}
}

// record stores a task, replacing any that it supersedes.
func (m *model) record(t *mTask) {
	for id, old := range m.tasks {
		if old.destination == t.destination && (old.of != t.of || old.recover == t.recover) {
			delete(m.tasks, id)
		}
	}
	m.tasks[t.id] = t
}

func (m *model) running(t *mTask) bool {
	return !t.recover && m.volumes[t.of.path] == t.of && t.of.parent != nil && t.of.trash == ""
}

func (m *model) task(user string, id uuid.UUID) (*mTask, Kind) {
	t := m.tasks[id]
	if t == nil {
		return nil, NotExist
	}
	return t, when(user != Root && user != t.user, NotOwner)
}

func (m *model) flatten(c Flatten) (Kind, func(any)) {
	if c.UUID != uuid.Nil {
		t, k := m.task(c.User, c.UUID)
		return k, func(any) {
			if m.running(t) {
				t.of.flattening = true
			}
		}
	}
	v, k := m.live(c.User, c.Path)
	return k, func(any) { v.flattening = v.parent != nil }
}

func (m *model) flattenDone(c FlattenDone) (Kind, func(any)) {
	for _, v := range m.volumes {
		if v.id == c.Volume && v.parent != nil {
			return when(!v.flattening, BadStatus), func(any) {
				parent := v.parent
				v.parent, v.flattening = nil, false
				m.unhide(parent)
			}
		}
	}
	return 0, func(any) {}
}

func (m *model) recover(c Recover) (Kind, func(any)) {
	if c.Destination != "" && !m.exists(c.Destination) {
		return NotExist, nil
	}
	n, k := m.snapshot(c.User, c.Snapshot, c.Path, c.Name)
	if k != 0 {
		return k, nil
	}
	v := n.of
	if c.User != Root && c.User != v.user {
		return NotOwner, nil
	}
	if c.Destination != "" && c.Destination != v.path {
		owner := m.dirs[c.Destination]
		if owner == "" {
			owner = m.volumes[c.Destination].user
		}
		return firstOf(when(c.User != Root && c.User != owner, NotOwner), Unsupported), nil
	}
	if t := v.recovered; t != nil && m.tasks[t.id] == t && t.source == n.id.String() && t.user == c.User && t.lazy == c.Lazy {
		return 0, func(any) {}
	}
	quota := firstOf(
		when(n.size > v.size, m.fits(v.user, n.size-v.size)),
		when(c.Undo != nil && *c.Undo > 0 && m.pinnedBy(v, ByRollback) >= maxPinnedOverQuota, m.afford(v.user, 0)),
	)
	return firstOf(when(n.deleting, InvalidSnapshot), when(v.trash != "", BadStatus), m.idle(v), quota), func(value any) {
		m.keepUndo(c, v, value.(Task).Undo)
		v.data, v.size, v.mark = n.data, n.size, ""
		v.change()
		v.recovered = &mTask{id: c.UUID, user: c.User, source: n.id.String(), destination: v.path, of: v, recover: true, lazy: c.Lazy}
		m.record(v.recovered)
	}
}

func (m *model) cleanTask(c CleanTask) (Kind, func(any)) {
	t, k := m.task(c.User, c.UUID)
	if k != 0 {
		return k, nil
	}
	return when(m.running(t), TaskRunning), func(any) { delete(m.tasks, t.id) }
}

func (m *model) attach(c Reattach) (Kind, func(any)) {
	if c.Snapshot != "" {
		n, k := m.snapshot(Root, uuid.Nil, c.Path, c.Snapshot)
		if k != 0 {
			return k, nil
		}
		return firstOf(when(!c.ReadOnly, Unsupported), when(n.deleting, InvalidSnapshot), when(n.of.trash != "", BadStatus)), func(value any) {
			m.hold(value.(Grant), n.of, n, true, 0)
		}
	}
	v, k := m.live(Root, c.Path)
	if k != 0 {
		return k, nil
	}
	return firstOf(
			when(!c.ReadOnly && v.readOnly, Unsupported),
			m.barred(v, c.ReadOnly),
			m.vacant(v, c.ReadOnly),
			when(v.mark == Restoring, BadStatus),
			when(c.Line != 0 && (v.past[c.Line] == changedSinceThen || !c.ReadOnly && v.past[c.Line] != wroteLast), Stale),
		), func(value any) {
			v.overwrite(c.ReadOnly)
			m.hold(value.(Grant), v, nil, c.ReadOnly, c.Line)
		}
}

// hold notes an attachment, the next of a line unless that is 0.
func (m *model) hold(x Grant, v *mVolume, n *mSnapshot, readOnly bool, line uint64) *mAttachment {
	a := &mAttachment{id: x.Attachment.ID, of: v, snapshot: n, readOnly: readOnly, data: v.data, view: x.View, token: x.Token}
	m.attached[a.id] = a
	switch {
	case n != nil:
		a.data = n.data
	case readOnly:
		v.past[a.id] = readSince
	default:
		v.recovered = nil
		v.change()
		v.past[a.id] = wroteLast
		if line != 0 {
			v.past[line] = wroteLast
		}
	}
	return a
}

func (m *model) resume(c Resume) (Kind, func(any)) {
	a := m.attached[c.Attachment]
	return when(a == nil, NotExist), func(any) { a.ahead = false }
}

func (m *model) expireTrash(c ExpireTrash) (Kind, func(any)) {
	return 0, func(any) {
		for _, v := range m.volumes {
			if v.trash != "" && v.trashTime <= c.Before {
				m.drop(v)
			}
		}
	}
}
