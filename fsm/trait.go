package fsm

import (
	"reflect"
	"slices"
)

// A trait says how the code around the state machine treats a command. The command's row in command.go lists its traits.
type trait uint8

const (
	// brief: it is frequent, and reads only the records around one volume. See pending.go.
	brief trait = 1 << iota
	// scansAll: it reads the entire state, so it may be slow even on a healthy server.
	scansAll
	// needsNoIDs: it allocates no ID that a lost history could have used, so it may run right after a restore.
	needsNoIDs
	// takesClock: the leader sets its field Clock to the present reading of the cluster clock.
	takesClock
	// takesNote: its field Note can carry the event about its request, so that both take one log entry.
	takesNote
	// bindsVolume: its field Volume, if it is set, names the volume that the command expects at its path.
	bindsVolume
	// harmless: it may run before a restore is accepted, because it neither deletes nor writes data, and starts no work
	// that does. See acceptance.go.
	harmless
	// leavesNoWork: it is frequent, and gives the leader's background duties nothing to do.
	leavesNoWork
)

func has(c Command, t trait) bool { return commands[types[reflect.TypeOf(c)]].traits&t != 0 }

// withField returns a copy of c in which one field has another value.
func withField[T any](c Command, name string, value T) Command {
	changed := reflect.New(reflect.TypeOf(c)).Elem()
	changed.Set(reflect.ValueOf(c))
	changed.FieldByName(name).Set(reflect.ValueOf(value))
	return changed.Interface().(Command)
}

// withoutKey returns the command that c wraps if c is a Once, and otherwise c.
func withoutKey(c Command) Command {
	if once, wraps := c.(Once); wraps {
		return once.Command
	}
	return c
}

func isBrief(c Command) bool { return has(withoutKey(c), brief) }

// LeavesWork reports whether the leader's background duties should look at the state soon after c.
func LeavesWork(c Command) bool { return !has(withoutKey(c), leavesNoWork) }

// Long reports whether the entry's command reads the entire state.
func (e LogEntry) Long() bool {
	header := e.Data
	if isBinary(header) {
		header = header[1:]
	}

	known := len(header) > 0 && int(header[0]) < len(commands)
	return known && commands[header[0]].traits&scansAll != 0
}

// NeedsIDs reports whether c must wait until restored metadata knows which IDs are unused. See [State.Settled].
func NeedsIDs(c Command) bool { return !has(c, needsNoIDs) }

// WithClock stamps a user's command with the present reading of the cluster clock, if the command takes one.
func WithClock(c Command, clock func() uint64) Command {
	if !has(c, takesClock) {
		return c
	}
	return withField(c, "Clock", clock())
}

// WithNote adds the event about a request to its command, if the command takes one. note may be nil.
func WithNote(c Command, note *RecordEvents) Command {
	if !has(c, takesNote) {
		return c
	}
	return withField(c, "Note", note)
}

// selectsVolume reports whether c names a volume by its ID, in addition to the path.
func selectsVolume(c Command) bool {
	if set, isSet := c.(CreateSnapshots); isSet {
		return slices.ContainsFunc(set.Members, func(m Member) bool { return m.Volume != 0 })
	}
	return has(c, bindsVolume) && !reflect.ValueOf(c).FieldByName("Volume").IsZero()
}
