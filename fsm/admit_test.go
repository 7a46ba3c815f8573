package fsm

import (
	"bytes"
	"reflect"
	"testing"
)

func TestOlderFormatsRefuseEssentialFields(t *testing.T) {
	t.Parallel()
	for c, format := range map[Command]uint64{
		Reserve{With: id(1)}:           7,
		Reserve{Key: id(1)}:            7,
		LowerLimit{Adjustable: true}:   8,
		Attach{Hidden: id(1)}:          12,
		Clone{Label: "ci"}:             11,
		Clone{Size: 1}:                 17,
		Clone{Every: 1}:                17,
		Clone{Keep: "1"}:               17,
		Clone{At: "02:00"}:             17,
		Clone{Disposable: true}:        12,
		Clone{ExpiresIn: 1}:            11,
		Delete{Permanent: true}:        11,
		DeleteSnapshot{Deferred: true}: 11,
		SetSchedule{At: "00:00"}:       16,
	} {
		if _, err := admit(c, format-1); kind(t, err) != Unsupported {
			t.Errorf("format %d admits %#v", format-1, c)
		}
		if admitted, err := admit(c, format); admitted != c {
			t.Errorf("format %d turns %#v into %#v, %v", format, c, admitted, err)
		}
	}
}

// TestNewCommandsAreGated parses the tags of all commands, so it fails for such a tag.
func TestTagMustNameItsOutcome(t *testing.T) {
	t.Parallel()
	defer func() {
		if recover() == nil {
			t.Error("a since tag without an outcome was accepted")
		}
	}()
	gateOf(reflect.StructField{Name: "New", Tag: `since:"11"`})
}

// Admit remembers that the state has the newest format, but only for as long as it is that state.
func TestAdmitAfterRestoreOfOlderFormat(t *testing.T) {
	t.Parallel()
	f := open(t)
	var older bytes.Buffer
	_, err := f.WriteTo(&older)
	must(err)

	do(t, f, Upgrade{Format: Format})
	for range 2 {
		if _, err := f.Admit(Tick{Clock: 1}); err != nil {
			t.Fatal(err)
		}
	}
	must(f.Restore(&older, nil))
	for range 2 {
		if _, err := f.Admit(Tick{Clock: 1}); err != errNotUpgraded {
			t.Fatalf("the older state admits a newer command: %v", err)
		}
	}
}
