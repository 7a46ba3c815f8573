package fsm

import (
	"fmt"
	"math"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// This file fills the fields of any command for TestAnyCommand, by their types and names. A new command needs a line here
// only if it is never accepted otherwise.

var walkUsers = []string{"ann", "bob", "eve", Root}

// A walkFocus has objects that belong together, so that the fields of a command often fit each other.
type walkFocus struct {
	volume      Volume
	move        Move
	snapshot    Snapshot
	reservation Reservation
	attachment  Attachment
	task        Task
	chunkserver Chunkserver
	copyset     copyset
}

func (w *walk) moveFocus() {
	s := w.State()
	v := pickOne(w.random, append(all[Volume](s), s.Moving()...))
	w.focus = walkFocus{
		volume:      v,
		snapshot:    pickOne(w.random, slices.DeleteFunc(all[Snapshot](s), func(n Snapshot) bool { return n.Volume != v.ID })),
		reservation: pickOne(w.random, slices.DeleteFunc(all[Reservation](s), func(r Reservation) bool { return r.Volume != v.ID })),
		attachment:  pickOne(w.random, s.Attachments()),
		task:        pickOne(w.random, all[Task](s)),
		chunkserver: pickOne(w.random, all[Chunkserver](s)),
		copyset:     pickOne(w.random, all[copyset](s)),
	}
	if v.Move != nil {
		w.focus.move = *v.Move
	}
}

// requestTypes has the commands whose fields the walk chooses freely. Those about volumes are the more frequent.
var requestTypes = func() (kinds []reflect.Type) {
	for _, row := range commands[1:] {
		kind := reflect.TypeOf(row.command)
		if slices.Contains(onlyFromLeader, kind.Name()) {
			continue
		}

		kinds = append(kinds, kind)
		if row.protected != notByOwner {
			kinds = append(kinds, kind, kind)
		}
	}
	return kinds
}()

func (w *walk) anyCommand() Command { return w.filled(pickOne(w.random, requestTypes)) }

func (w *walk) filled(kind reflect.Type) Command {
	c := reflect.New(kind).Elem()
	w.fill(c, kind.Name(), "")
	return c.Interface().(Command)
}

func (w *walk) newUUID() uuid.UUID { return id(1<<20 + w.applied<<10 + w.random.Uint64N(1<<10)) }

// fill sets a field. owner is the name of the struct that has it.
func (w *walk) fill(to reflect.Value, owner, name string) {
	if choices := w.choices(to, owner, name); choices != nil {
		to.Set(reflect.ValueOf(pickOne(w.random, choices)).Convert(to.Type()))
		return
	}

	switch to.Kind() {
	case reflect.Struct:
		for field, value := range to.Fields() {
			// With all of its options set at random, a command would rarely be valid.
			omitted := strings.Contains(field.Tag.Get("json"), "omit") && w.random.IntN(3) > 0
			if value.CanSet() && !omitted {
				w.fill(value, to.Type().Name(), field.Name)
			}
		}
	case reflect.Pointer:
		if w.random.IntN(3) == 0 {
			to.Set(reflect.New(to.Type().Elem()))
			w.fill(to.Elem(), owner, name)
		}
	case reflect.Slice:
		for i := range w.random.IntN(3) {
			if i > 0 {
				defer func(kept walkFocus) { w.focus = kept }(w.focus)
				w.moveFocus()
			}
			to.Set(reflect.Append(to, reflect.Zero(to.Type().Elem())))
			w.fill(to.Index(i), owner, name)
		}
	case reflect.Map:
		key, value := reflect.New(to.Type().Key()).Elem(), reflect.New(to.Type().Elem()).Elem()
		w.fill(key, owner, name)
		w.fill(value, owner, name)
		to.Set(reflect.MakeMap(to.Type()))
		to.SetMapIndex(key, value)
	}
}

// choices returns the values for a field, or nil if its parts are filled one by one.
func (w *walk) choices(to reflect.Value, owner, name string) []any {
	f := w.focus
	switch to.Interface().(type) {
	case uuid.UUID:
		return w.uuidChoices(name)
	case chunk.VolumeID:
		if name == "Target" {
			return []any{f.move.Target}
		}
		return []any{f.volume.ID, f.volume.FirstID(), 0}
	case chunk.ChunkserverID:
		return []any{f.chunkserver.ID}
	case chunk.CopysetID:
		return []any{f.copyset.ID}
	case chunk.Epoch:
		return []any{f.copyset.Epoch, f.copyset.Epoch + 1}
	case chunk.Incarnation:
		return []any{f.chunkserver.Incarnation}
	case chunk.Seq:
		return []any{0, f.volume.Seq, f.volume.Seq + 1}
	case chunk.Token:
		return []any{chunk.Token{}, w.cut(f.volume)}
	case NamedSnapshot:
		other := pickOne(w.random, all[Snapshot](w.State()))
		source, _ := w.State().VolumeByID(other.Volume)
		return []any{NamedSnapshot{source.Path, other.Name}}
	case chunk.Layout:
		return []any{chunk.Layout{}}
	case []chunk.Copyset:
		return w.copysetChoices()
	case TokenHash:
		return []any{TokenHash{1}, TokenHash{2}, TokenHash{3}, TokenHash{}}
	case netip.Addr:
		return []any{netip.MustParseAddr("192.0.2.1"), netip.Addr{}}
	case netip.Prefix:
		return []any{netip.MustParsePrefix("192.0.2.0/24")}
	case Mark:
		return []any{"", "", "", Formatting, Restoring}
	case Maker:
		return []any{"", "", ByBackup}
	case TenantPrefix:
		return []any{"", "", "", "e"}
	}

	const oddEvery = 60
	odd := w.random.IntN(oddEvery) == 0 && name != "Actor" // that is the name in a credential, which is valid
	switch kind := to.Kind(); {
	case kind == reflect.Bool:
		return []any{true, false, false, false}
	case kind == reflect.String && odd:
		return oddTexts
	case kind == reflect.String:
		return w.textChoices(owner, name)
	case to.CanInt() || to.CanUint():
		return w.numberChoices(name, odd)
	}
	return nil
}

// oddTexts are texts that a careless or hostile client may send.
var oddTexts = []any{"", "\x00", "a\x00b", "a\nb", "\xff", "/", "..", RecycleBin, "*", strings.Repeat("x", 40_000), "/" + strings.Repeat("x", 255)}

func (w *walk) uuidChoices(name string) []any {
	f, fresh := w.focus, w.newUUID()
	switch name {
	case "Snapshot", "Snapshots", "Parent", "Sets":
		return []any{f.snapshot.UUID, f.snapshot.UUID, uuid.Nil}
	case "Reservation", "Draft":
		return []any{f.reservation.UUID, f.reservation.UUID, f.reservation.UUID, uuid.Nil}
	case "After", "With":
		return []any{uuid.Nil, uuid.Nil, uuid.Nil, uuid.Nil, f.reservation.UUID}
	case "Key":
		return []any{uuid.Nil, uuid.Nil, uuid.Nil, id(7)}
	case "Mover":
		return []any{f.move.Mover, fresh}
	case "Store":
		return []any{f.chunkserver.Store, fresh}
	case "Lease", "RepositoryID":
		return []any{id(8)}
	case "UUID":
		return []any{fresh, fresh, fresh, fresh, f.snapshot.UUID, f.reservation.UUID, f.reservation.UUID, f.task.UUID, uuid.Nil}
	}
	return []any{fresh, fresh, uuid.Nil}
}

func (w *walk) textChoices(owner, name string) []any {
	f, fresh := w.focus, fmt.Sprint("n", w.applied)
	switch owner + "." + name {
	case "AddPool.Name", "SetPool.Name", "DeletePool.Name", "CreatePool.Name":
		return []any{"fast", "other", "other", DefaultPool}
	case "NodeInfo.Name", "Profile.Name", "RevokeMachine.Name", "FinishRetirement.Name", "Runner.Name":
		return []any{"m"}
	case "SetBackupJob.Name", "RemoveBackupJob.Name", "PauseBackupJob.Name":
		return []any{"job"}
	case "CreateDir.Path":
		return []any{"/d", "/d/e", "/" + fresh}
	case "RunRequest.Kind":
		return []any{"", RunBackup, RunFind, RunRestore}
	case "RunProgress.State":
		return []any{RunRunning, RunSucceeded, RunFailed}
	case "Event.Severity":
		return []any{Note, Problem}
	case "RunRequest.Path", "RunRequest.Source", "RunRequest.Pool":
		return []any{""}
	}

	switch name {
	case "User":
		return []any{f.volume.User, f.volume.User, f.volume.User, f.volume.User, Root, Root, "bob"}
	case "Owner", "With", "For", "Users", "Exempt":
		return []any{"ann", "bob", "eve"}
	case "Path":
		return []any{f.volume.Path, f.volume.Path, f.volume.Path, f.volume.Path, "/" + fresh, "/d", "/d/" + fresh}
	case "Destination":
		return []any{"/" + fresh, "/" + fresh, "/v", "/d/v", ""}
	case "Name":
		return []any{f.snapshot.Name, fresh, ""}
	case "Snapshot":
		return []any{"", "", f.snapshot.Name}
	case "Pool", "Pools":
		return []any{"", "", "fast", DefaultPool}
	case "Class":
		return []any{"", "ssd"}
	case "Machine", "Cluster", "Source", "Node", "Runner":
		return []any{"m"}
	case "Repository", "Directory":
		return []any{"/"}
	case "Job":
		return []any{"job"}
	case "Roles":
		return []any{"server", "gateway"}
	case "Device":
		return []any{fresh, fresh, f.reservation.Device}
	case "Group":
		return []any{"g", ""}
	case "Keep":
		return []any{"2", ""}
	case "At", "Zone":
		return []any{""}
	}
	return []any{"", "x", "x"}
}

func (w *walk) numberChoices(name string, odd bool) []any {
	switch {
	case name == "Clock": // the leader sets these three itself
		return []any{w.State().Clock()}
	case name == "Time" || name == "Now":
		return []any{w.wallClock(), 1}
	case name == "Step":
		return []any{w.State().Restart().Step + 1}
	case odd && name == "ExpiresIn": // the API's limit, far below an overflow of the clock
		return []any{3650 * 24 * sceneHour}
	case odd:
		return []any{math.MaxInt64, -1, 1 << 40}
	}

	switch name {
	case "Size", "Quota":
		return []any{w.focus.volume.Size, gib, 2 * gib, 0}
	case "Attachment":
		return []any{w.focus.attachment.ID}
	case "Line":
		return []any{w.focus.attachment.ID, w.State().last(counterAttachment)}
	case "Left":
		return []any{w.focus.volume.Left}
	case "Expires", "Until":
		return []any{0, w.wallClock() + sceneHour}
	case "Every":
		return []any{0, sceneHour, 3600}
	case "Replicas":
		return []any{1, 1, 2, 0}
	}
	return []any{0, 0, 1, sceneHour}
}

// copysetChoices returns a first range, a new one, and the next configuration of a copyset.
func (w *walk) copysetChoices() []any {
	var end chunk.CopysetID
	for _, set := range all[copyset](w.State()) {
		end = max(end, set.ID+1)
	}

	next := w.focus.copyset.clone().Copyset
	next.Epoch++
	return []any{rangeOn(1, 0, 1, 1), rangeOn(w.focus.chunkserver.ID, end, 1, chunk.Epoch(w.State().Revived()+1)), []chunk.Copyset{next}}
}
