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
