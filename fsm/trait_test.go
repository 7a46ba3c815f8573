package fsm

import (
	"reflect"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func TestTraitsHaveTheirFields(t *testing.T) {
	t.Parallel()
	for _, row := range commands[1:] {
		for _, field := range []struct {
			trait trait
			name  string
			kind  reflect.Type
		}{
			{takesClock, "Clock", reflect.TypeFor[uint64]()},
			{takesNote, "Note", reflect.TypeFor[*RecordEvents]()},
			{bindsVolume, "Volume", reflect.TypeFor[chunk.VolumeID]()},
		} {
			declared, _ := reflect.TypeOf(row.command).FieldByName(field.name)
			fits, hasTrait := declared.Type == field.kind, row.traits&field.trait != 0
			unusedNote := fits && !hasTrait && field.trait == takesNote
			if hasTrait && !fits || unusedNote {
				t.Errorf("the traits of %T do not match its field %s", row.command, field.name)
			}
		}
	}
}

// A member that took a long command for a stalled one would stop, and so would all others.
func TestLongEntriesInEachEncoding(t *testing.T) {
	t.Parallel()
	for _, format := range []uint64{binaryFormat - 1, binaryFormat} {
		for _, row := range commands[1:] {
			if got := (LogEntry{Data: Encode(row.command, format)}).Long(); got != has(row.command, scansAll) {
				t.Errorf("%T is long in format %d: %t", row.command, format, got)
			}
		}
	}
}
