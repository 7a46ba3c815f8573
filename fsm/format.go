package fsm

import (
	"fmt"
	"reflect"
	"strconv"
)

// A state has a format: what its records and its log may hold, and what commands do. All
// servers must make the same state of the same log, and a server stops at what it doesn't
// know. So in a cluster that is being upgraded, server by server, the format is that of the
// oldest server, and commands have the form and the effect that they have there. When all
// members have said that they know the next format, the leader raises the state's format by an
// [Upgrade], for good. From then on older servers refuse the state, and are not taken in.
//
// What came with a format is marked with it: commands in newer, fields of commands by the tag
// `since:"3"` beside omitempty, effects by a look at [State.Format]. Records get new fields,
// with omitempty, by such effects only.
const (
	// oldestFormat is that of the first release.
	oldestFormat uint64 = 2
	// Format is the newest one that this program knows. What it brings:
	//
	//	3  the cluster's clock (clock.go), which leaders made the state (history.go), how
	//	   volumes were left (see Reattach), who sees what in directories (owned.go), on
	//	   which machines chunkservers are (see LocateChunkserver), and how much volumes have in
	//	   all (promise.go)
	//	4  what is reserved for disks, and whose content is not whole (reservation.go)
	//	5  snapshots that are held (hold.go), and that the system makes (schedule.go, recover.go),
	//	   whose volumes are reserved (reservation.go), that deleted snapshots are garbage of their
	//	   volume (purge.go), whether copies were given up (see State.Lost), how fast volumes may be
	//	   used (limit.go), and how much each user has and takes, and may (quota.go)
	//	6  quota rules for rollbacks, restores and system snapshots (quota.go), clones that inherit
	//	   a rate limit (limit.go), and the retention units "min" and "mo" (schedule.go)
	Format uint64 = 6
)

// newer tells with which format a command came, if not with the first. Upgrade is not in it,
// as it only comes when all servers know it.
var newer = map[reflect.Type]uint64{
	reflect.TypeFor[Tick]():              3,
	reflect.TypeFor[Reattach]():          3,
	reflect.TypeFor[LocateChunkserver](): 3,
	reflect.TypeFor[Reserve]():           4,
	reflect.TypeFor[Unreserve]():         4,
	reflect.TypeFor[TakeOver]():          4,
	reflect.TypeFor[MarkVolume]():        4,
	reflect.TypeFor[Claim]():             4,
	reflect.TypeFor[HoldSnapshot]():      5,
	reflect.TypeFor[ReleaseSnapshot]():   5,
	reflect.TypeFor[SetSchedule]():       5,
	reflect.TypeFor[RemoveSchedule]():    5,
	reflect.TypeFor[RunSchedule]():       5,
	reflect.TypeFor[CreateSnapshots]():   5,
	reflect.TypeFor[LimitVolume]():       5,
	reflect.TypeFor[SetQuota]():          5,
	reflect.TypeFor[LimitSpace]():        5,
	reflect.TypeFor[NoteSpace]():         5,
}

var keyFormat = []byte("format")

// Format is the state's format.
func (s *State) Format() uint64 { return s.meta(string(keyFormat)) }

// Upgrade raises the state's format, after every member has said that it knows the new one. An
// Upgrade to a lower format changes nothing.
type Upgrade struct {
	Format uint64
}

func (c Upgrade) apply(s *State) (any, error) {
	if c.Format > Format {
		return nil, fmt.Errorf("format %d was agreed on, this version knows %d: install the one that the other servers run", c.Format, Format)
	}
	before := s.Format()
	if before < 3 && c.Format >= 3 {
		s.startClock()
	}
	s.setMeta(string(keyFormat), max(before, c.Format))
	if before < 3 && c.Format >= 3 {
		s.makeOwned()
		s.setMeta(metaPromised, s.sumPromises())
		if seeking, _ := s.Seeking(DefaultPool); len(seeking) > 0 {
			s.await() // as in a revival of now: those that are connected don't register again
		}
	}
	if before < 5 && c.Format >= 5 {
		s.ownReservations()
		s.spoilAll()
		s.openAccounts()
	}
	return nil, nil
}

// Long reports whether the command goes through the whole state, which takes its time on
// any disk.
func (e LogEntry) Long() bool {
	return len(e.Data) > 0 && (e.Data[0] == types[reflect.TypeFor[Upgrade]()] || e.Data[0] == types[reflect.TypeFor[Revive]()])
}

// Admit returns a command in the form that every server of the cluster knows: without the
// fields that are newer than the state's format. It refuses a command that is newer itself.
func (f *FSM) Admit(c Command) (Command, error) {
	var format uint64
	if err := f.View(func(s *State) error { format = s.Format(); return nil }); err != nil {
		return nil, err
	}
	return admit(c, format)
}

func admit(c Command, format uint64) (Command, error) {
	if newer[reflect.TypeOf(c)] > format {
		return nil, refuse(Unsupported, "this has to wait until every metadata server runs the present version")
	}
	return withoutNewer(c, format), nil
}

// withoutNewer returns a command whose fields that are newer than a format are zero.
func withoutNewer(c Command, format uint64) Command {
	known := reflect.New(reflect.TypeOf(c)).Elem()
	known.Set(reflect.ValueOf(c))
	for i := range known.NumField() {
		if since(known.Type().Field(i)) > format {
			known.Field(i).SetZero()
		}
	}
	return known.Interface().(Command)
}

// since is the format that a field came with, 0 for the first.
func since(f reflect.StructField) uint64 {
	tag, ok := f.Tag.Lookup("since")
	if !ok {
		return 0
	}
	format, err := strconv.ParseUint(tag, 10, 64)
	must(err)
	return format
}
