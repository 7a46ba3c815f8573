package nemesis

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/anishathalye/porcupine"
	"github.com/localsnap/localsnap/api/client"
)

// A shelf is a minimal model of the metadata: a directory with up to two volumes, which have
// up to two snapshots each and can be cloned into each other. Shelves are comparable with ==.
type shelf [2]volume

// The names on every shelf.
var (
	volumeNames   = [2]string{"a", "b"}
	snapshotNames = [2]string{"x", "y"}
)

type volume struct {
	size       uint64 // GiB; 0 if the volume does not exist
	origin     string // UUID of the snapshot it was cloned from; kept after flattening
	task       string // UUID of its clone task, or of the task of an earlier finished clone with this name
	parent     string // UUID of the snapshot that it reads through to
	flattening bool
	taken      uint64 // snapshots so far
	snapshots  [2]snapshot
}

type snapshot struct {
	uuid     string // empty if the snapshot does not exist
	number   uint64
	deleting bool
}

// An answer is the part of a reply that the model determines.
type answer struct {
	code   client.Code
	things []thing
}

// A thing is a volume, a snapshot, or just a UUID.
type thing struct {
	name, uuid string
	number     uint64 // a volume's size in GiB, a snapshot's sequence number
	status     int
}

func refused(c client.Code) answer { return answer{code: c} }

// A request is an API request on a shelf.
type request interface {
	// query returns the URL query for the shelf at path.
	query(path string) string
	// do applies the request. An object that it creates gets the UUID fresh.
	do(s shelf, fresh string) (shelf, answer)
}

type (
	createFile struct {
		at   int
		size uint64
	}
	deleteFile     struct{ at int }
	listFile       struct{ at int }
	listShelf      struct{}
	createSnapshot struct{ at, name int }
	// deleteSnapshot, snapshotInfo, clone and flatten use API version 0.0.6 if uuid is set, which
	// then identifies the object.
	deleteSnapshot struct {
		at, name int
		uuid     string
	}
	snapshotInfo struct {
		at   int
		uuid string
	}
	clone struct {
		at, name int
		uuid     string
		to       int
		lazy     bool // always without a uuid
	}
	flatten struct {
		at   int
		uuid string // of the task
	}
)

func (r createFile) query(path string) string {
	return fmt.Sprintf("Action=CreateFile&File=%s/%s&Size=%d", path, volumeNames[r.at], r.size)
}

func (r createFile) do(s shelf, _ string) (shelf, answer) {
	switch v := &s[r.at]; {
	case v.size == 0:
		*v = volume{size: r.size, task: v.task}
	case v.size != r.size || v.origin != "":
		return s, refused(client.Exists)
	}
	return s, answer{}
}

func (r deleteFile) query(path string) string {
	return fmt.Sprintf("Action=DeleteFile&File=%s/%s", path, volumeNames[r.at])
}

func (r deleteFile) do(s shelf, _ string) (shelf, answer) {
	switch v := &s[r.at]; {
	case v.size == 0:
	case v.snapshots != [2]snapshot{}:
		return s, refused(client.UnderSnapshot)
	case v.flattening:
		return s, refused(client.Occupied)
	case v.parent != "": // its task is deleted with it
		*v = volume{}
	default:
		*v = volume{task: v.task}
	}
	return s, answer{}
}

func (r listFile) query(path string) string {
	return fmt.Sprintf("Action=ListFile&File=%s/%s", path, volumeNames[r.at])
}

func (r listFile) do(s shelf, _ string) (shelf, answer) {
	if s[r.at].size == 0 {
		return s, refused(client.NotExist)
	}
	return s, answer{things: []thing{s.file(r.at)}}
}

func (listShelf) query(path string) string { return "Action=ListFile&Dir=" + path }

func (listShelf) do(s shelf, _ string) (shelf, answer) {
	var a answer
	for at, v := range s {
		if v.size != 0 {
			a.things = append(a.things, s.file(at))
		}
	}
	return s, a
}

func (s shelf) file(at int) thing {
	t := thing{name: volumeNames[at], number: s[at].size, status: int(client.FileDone)}
	if s[at].parent != "" {
		t.status = int(client.Unflattened)
	}
	if s[at].flattening {
		t.status = int(client.Flattening)
	}
	return t
}

func (r createSnapshot) query(path string) string {
	return fmt.Sprintf("Action=CreateSnapshot&File=%s/%s&Name=%s", path, volumeNames[r.at], snapshotNames[r.name])
}

func (r createSnapshot) do(s shelf, fresh string) (shelf, answer) {
	v := &s[r.at]
	n := &v.snapshots[r.name]
	switch {
	case v.size == 0:
		return s, refused(client.NotExist)
	case n.deleting:
		return s, refused(client.Exists)
	case n.uuid == "":
		v.taken++
		*n = snapshot{uuid: fresh, number: v.taken}
	}
	return s, answer{things: []thing{{uuid: n.uuid}}}
}

func (r deleteSnapshot) query(path string) string {
	if r.uuid != "" {
		return "Action=DeleteSnapshot&UUID=" + r.uuid
	}
	return fmt.Sprintf("Action=DeleteSnapshot&File=%s/%s&Name=%s", path, volumeNames[r.at], snapshotNames[r.name])
}

func (r deleteSnapshot) do(s shelf, _ string) (shelf, answer) {
	_, n := s.find(r.at, r.name, r.uuid)
	if n == nil {
		return s, answer{}
	}
	for _, v := range s {
		if v.parent == n.uuid {
			return s, refused(client.SnapshotInUse)
		}
	}
	n.deleting = true
	return s, answer{}
}

func (r snapshotInfo) query(path string) string {
	if r.uuid != "" {
		return "Action=GetFileSnapshotInfo&UUID=" + r.uuid
	}
	return fmt.Sprintf("Action=GetFileSnapshotInfo&File=%s/%s", path, volumeNames[r.at])
}

func (r snapshotInfo) do(s shelf, _ string) (shelf, answer) {
	if r.uuid != "" {
		if v, n := s.find(0, 0, r.uuid); n != nil {
			return s, answer{things: v.list(r.uuid)}
		}
		return s, refused(client.NotExist)
	}
	if s[r.at].size == 0 {
		return s, refused(client.NotExist)
	}
	return s, answer{things: s[r.at].list("")}
}

// list returns the snapshots of a volume, or the one with a UUID, in the order
// in which they were taken.
func (v volume) list(uuid string) (list []thing) {
	for i, n := range v.snapshots {
		if n.uuid == "" || uuid != "" && uuid != n.uuid {
			continue
		}
		t := thing{name: snapshotNames[i], uuid: n.uuid, number: n.number, status: int(client.SnapshotDone)}
		if n.deleting {
			t.status = int(client.SnapshotDeleting)
		}
		list = append(list, t)
	}
	slices.SortFunc(list, func(a, b thing) int { return cmp.Compare(a.number, b.number) })
	return list
}

func (r clone) query(path string) string {
	if r.uuid != "" {
		return fmt.Sprintf("Action=Clone&Source=%s&Lazy=%t&Destination=%s/%s", r.uuid, r.lazy, path, volumeNames[r.to])
	}
	return fmt.Sprintf("Action=Clone&File=%s/%s&Name=%s&Destination=%[1]s/%[4]s",
		path, volumeNames[r.at], snapshotNames[r.name], volumeNames[r.to])
}

func (r clone) do(s shelf, fresh string) (shelf, answer) {
	from, n := s.find(r.at, r.name, r.uuid)
	source := r.uuid
	if n != nil {
		source = n.uuid
	}
	to := &s[r.to]
	switch {
	case source != "" && to.origin == source: // a retry
		to.flattening = to.flattening || !r.lazy && to.parent != ""
		return s, answer{things: []thing{{uuid: to.task}}}
	case n == nil:
		return s, refused(client.NotExist)
	case n.deleting:
		return s, refused(client.InvalidSnapshot)
	case to.size != 0:
		return s, refused(client.Exists)
	}
	*to = volume{size: from.size, origin: source, task: fresh, parent: source, flattening: !r.lazy}
	return s, answer{things: []thing{{uuid: fresh}}}
}

// outcomes returns the requests whose effect r can have. Until an upgrade has raised the format to 18, a repeated clone
// starts no flatten.
func (s shelf) outcomes(r request) []request {
	c, isClone := r.(clone)
	if isRepeat := isClone && s[c.to].origin != ""; isRepeat && *previous != "" {
		c.lazy = true
		return []request{r, c}
	}
	return []request{r}
}

func (r flatten) query(path string) string {
	if r.uuid != "" {
		return "Action=Flatten&UUID=" + r.uuid
	}
	return fmt.Sprintf("Action=Flatten&File=%s/%s", path, volumeNames[r.at])
}

func (r flatten) do(s shelf, _ string) (shelf, answer) {
	v := &s[r.at]
	if r.uuid != "" {
		at := slices.IndexFunc(s[:], func(v volume) bool { return v.task == r.uuid })
		if at < 0 {
			return s, refused(client.NotExist)
		}
		v = &s[at]
		if v.origin == "" { // the finished clone was deleted
			return s, answer{}
		}
	}
	if v.size == 0 {
		return s, refused(client.NotExist)
	}
	v.flattening = v.parent != ""
	return s, answer{}
}

// find returns a snapshot and its volume, by UUID if one is given and otherwise by name. It
// returns nil if there is no match.
func (s *shelf) find(at, name int, uuid string) (*volume, *snapshot) {
	for i := range s {
		for j := range s[i].snapshots {
			n := &s[i].snapshots[j]
			if n.uuid != "" && (n.uuid == uuid || uuid == "" && i == at && j == name) {
				return &s[i], n
			}
		}
	}
	return nil, nil
}

// later returns every state that background work can produce from s: each pending flatten and
// purge may or may not have finished.
func (s shelf) later() []shelf {
	all := []shelf{s}
	also := func(change func(*shelf)) {
		for _, s := range all {
			change(&s)
			all = append(all, s)
		}
	}
	for i, v := range s {
		if v.flattening {
			also(func(s *shelf) { s[i].flattening, s[i].parent = false, "" })
		}
		for j, n := range v.snapshots {
			if n.deleting {
				also(func(s *shelf) { s[i].snapshots[j] = snapshot{} })
			}
		}
	}
	return all
}

// unseen is the prefix of placeholders for UUIDs that no reply has revealed yet.
const unseen = "?"

// learn reports whether got matches the expected answer, and binds placeholders to the UUIDs
// in got.
func (s shelf) learn(want, got answer) (shelf, bool) {
	if want.code != got.code || len(want.things) != len(got.things) {
		return s, false
	}
	for i, w := range want.things {
		g := got.things[i]
		if strings.HasPrefix(w.uuid, unseen) {
			s = s.named(w.uuid, g.uuid)
			w.uuid = g.uuid
		}
		if w != g {
			return s, false
		}
	}
	return s, true
}

// named replaces a placeholder with its UUID.
func (s shelf) named(unseen, uuid string) shelf {
	for i := range s {
		v := &s[i]
		ids := []*string{&v.origin, &v.task, &v.parent}
		for j := range v.snapshots {
			ids = append(ids, &v.snapshots[j].uuid)
		}
		for _, id := range ids {
			if *id == unseen {
				*id = uuid
			}
		}
	}
	return s
}

// The model accepts possible histories and rejects impossible ones.
func TestShelf(t *testing.T) {
	ok := func(things ...thing) *answer { return &answer{things: things} }
	no := func(c client.Code) *answer { return &answer{code: c} }
	x := func(uuid string, status client.SnapshotStatus) thing {
		return thing{name: "x", uuid: uuid, number: 1, status: int(status)}
	}
	a := thing{name: "a", number: 1}
	type step struct {
		request request
		answer  *answer // nil: unknown
	}
	made := step{createFile{0, 1}, ok()}
	taken := step{createSnapshot{0, 0}, ok(thing{uuid: "1"})}
	deleted := step{deleteSnapshot{at: 0, name: 0}, ok()}
	for what, c := range map[string]struct {
		can   bool
		steps []step // sequential
	}{
		"what was made is there":        {true, []step{made, {listFile{0}, ok(a)}, {listShelf{}, ok(a)}}},
		"what was made is lost":         {false, []step{made, {listFile{0}, no(client.NotExist)}}},
		"an old state is read":          {false, []step{made, {listShelf{}, ok()}}},
		"a deleted volume is back":      {false, []step{made, {deleteFile{0}, ok()}, {listFile{0}, ok(a)}}},
		"unknown, and it was made":      {true, []step{{createFile{0, 1}, nil}, {listFile{0}, ok(a)}}},
		"unknown, and it was not made":  {true, []step{{createFile{0, 1}, nil}, {listFile{0}, no(client.NotExist)}}},
		"unknown, made late":            {true, []step{{createFile{0, 1}, nil}, {listShelf{}, ok()}, {listShelf{}, ok(a)}}},
		"unknown, made and lost":        {false, []step{{createFile{0, 1}, nil}, {listShelf{}, ok(a)}, {listShelf{}, ok()}}},
		"unknown, made twice":           {false, []step{{createFile{0, 1}, nil}, {listShelf{}, ok(a)}, {deleteFile{0}, ok()}, {listShelf{}, ok(a)}}},
		"a snapshot is repeated":        {true, []step{made, taken, taken, {snapshotInfo{at: 0}, ok(x("1", client.SnapshotDone))}}},
		"a snapshot is taken twice":     {false, []step{made, taken, {createSnapshot{0, 0}, ok(thing{uuid: "2"})}}},
		"a snapshot is purged":          {true, []step{made, taken, deleted, {snapshotInfo{uuid: "1"}, no(client.NotExist)}, {deleteFile{0}, ok()}}},
		"a snapshot is not yet purged":  {true, []step{made, taken, deleted, {snapshotInfo{at: 0}, ok(x("1", client.SnapshotDeleting))}}},
		"a purged snapshot is back":     {false, []step{made, taken, deleted, {snapshotInfo{at: 0}, ok()}, {snapshotInfo{uuid: "1"}, ok(x("1", client.SnapshotDeleting))}}},
		"a snapshot loses its clone":    {false, []step{made, taken, {clone{to: 1, lazy: true}, ok(thing{uuid: "2"})}, deleted}},
		"a flattened clone needs none":  {true, []step{made, taken, {clone{to: 1, lazy: true}, ok(thing{uuid: "2"})}, {flatten{uuid: "2"}, ok()}, deleted}},
		"a repeat starts the flatten":   {true, []step{made, taken, {clone{to: 1, lazy: true}, ok(thing{uuid: "2"})}, {clone{uuid: "1", to: 1}, ok(thing{uuid: "2"})}, deleted}},
		"a clone has one task":          {true, []step{made, taken, {clone{to: 1, lazy: true}, ok(thing{uuid: "2"})}, {clone{uuid: "1", to: 1}, ok(thing{uuid: "2"})}}},
		"both generations make a clone": {true, []step{made, taken, {clone{to: 1, lazy: true}, ok(thing{uuid: "2"})}, {clone{uuid: "1", to: 1, lazy: true}, ok(thing{uuid: "2"})}}},
	} {
		var history []porcupine.Operation
		for i, s := range c.steps {
			o := porcupine.Operation{Input: asked{s.request, fmt.Sprint(unseen, i)}, Call: int64(2 * i), Return: int64(2*i + 1)}
			if s.answer != nil {
				o.Output = *s.answer
			} else {
				o.Return = math.MaxInt64
			}
			history = append(history, o)
		}
		if got := porcupine.CheckOperations(shelves.ToModel(), history); got != c.can {
			t.Errorf("%s: linearizable = %t", what, got)
		}
	}
}
