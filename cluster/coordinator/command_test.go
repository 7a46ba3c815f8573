package coordinator

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/fsm"
)

func TestClocksAreStampedOrExempt(t *testing.T) {
	t.Parallel()
	const stamped, exempt = 42, 0
	var listed []string
	for _, row := range []struct {
		command fsm.Command
		want    uint64
	}{
		{fsm.BeginDraft{}, stamped},
		{fsm.ChangeOwner{}, stamped},
		{fsm.Clone{}, stamped},
		{fsm.Delete{}, stamped},
		{fsm.DeleteUser{}, stamped},
		{fsm.DisableUser{}, stamped},
		{fsm.HoldSnapshot{}, stamped},
		{fsm.Once{}, stamped},
		{fsm.Recover{}, stamped},
		{fsm.RecoverGroup{}, stamped},
		{fsm.RenewReservation{}, stamped},
		{fsm.ResetClone{}, stamped},
		{fsm.SetExpiry{}, stamped},
		{fsm.SetSchedule{}, stamped},

		// This Clock is a cutoff. A stamp would empty the recycle bin.
		{fsm.ExpireTrash{}, exempt},

		// The leader's own tasks create these commands, with the reading on which they have based their decision.
		{fsm.AdvanceUserDeletion{}, exempt},
		{fsm.Detach{}, exempt},
		{fsm.RunGroupSchedule{}, exempt},
		{fsm.RunSchedule{}, exempt},
		{fsm.Sweep{}, exempt},
		{fsm.Tick{}, exempt},
	} {
		result := reflect.ValueOf(fsm.WithClock(row.command, func() uint64 { return stamped }))
		if got := result.FieldByName("Clock").Uint(); got != row.want {
			t.Errorf("%T gets the clock %d, want %d", row.command, got, row.want)
		}
		listed = append(listed, result.Type().Name())
	}

	slices.Sort(listed)
	if diff := cmp.Diff(listed, commandsWithClock(t)); diff != "" {
		t.Errorf("list each command that has a Clock as stamped or exempt (-listed +declared):\n%s", diff)
	}
}

// commandsWithClock returns the sorted names of the commands that have a field Clock. It reads the source of
// package fsm, which does not export its table of commands.
func commandsWithClock(t *testing.T) (names []string) {
	files, _ := filepath.Glob("../../fsm/*.go") // the pattern is valid
	var source strings.Builder
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		source.Write(text)
	}

	structs := regexp.MustCompile(`(?m)^type ([A-Z]\w*) struct ?\{(.*\}$|(?s:.*?)^\})`)
	clockField := regexp.MustCompile(`(?m)^\s*(\w+, )*Clock\b`)
	for _, match := range structs.FindAllStringSubmatch(source.String(), -1) {
		name, fields := match[1], match[2]
		if clockField.MatchString(fields) && strings.Contains(source.String(), name+") apply(") {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}
