package fsm

import (
	"fmt"
	"reflect"
	"strconv"
	"strings"
)

// A field that is newer than its command has a since tag. The tag names the field's first format, and says what
// the leader does if the field is set while the cluster still has an older format:
//
//	`since:"11,drop"`    It clears the field. The command must still do what its user has asked.
//	`since:"11,refuse"`  It refuses the command, which would do something else without the field.

// A gate is a parsed since tag. The zero gate belongs to a field that is as old as its command.
type gate struct {
	format  uint64
	refuses bool
}

// gateOf returns the gate of a field. It panics if the tag is malformed.
func gateOf(field reflect.StructField) gate {
	tag, tagged := field.Tag.Lookup("since")
	if !tagged {
		return gate{}
	}

	digits, outcome, _ := strings.Cut(tag, ",")
	format, err := strconv.ParseUint(digits, 10, 64)
	knownOutcome := outcome == "drop" || outcome == "refuse"
	if err != nil || !knownOutcome {
		panic(fmt.Sprintf("fsm: field %s has the since tag %q: write FORMAT,drop or FORMAT,refuse", field.Name, tag))
	}
	return gate{format: format, refuses: outcome == "refuse"}
}

// Admit returns the log encoding of c in a form that every server understands, by clearing the fields that are newer
// than the state's format. It returns an Unsupported error if the command itself is newer, or if it
// depends on such a field. It returns [ErrUnaccepted] if the command must wait for the acceptance of a restore.
func (f *FSM) Admit(c Command) (entry []byte, err error) {
	if f.admitsAll.Load() {
		return Encode(c, Format), nil
	}

	var format uint64
	err = f.View(func(s *State) error {
		format = s.Format()
		f.admitsAll.Store(format == Format && !s.Unaccepted())
		return s.CheckAccepted(c)
	})
	if err == nil {
		c, err = admit(c, format)
	}
	if err != nil {
		return nil, err
	}
	return Encode(c, format), nil
}

var errNotUpgraded = refuse(Unsupported, "this operation requires that every metadata server runs the current version: finish the upgrade, and start or remove servers that are down")

func admit(c Command, format uint64) (Command, error) {
	needed := max(commands[types[reflect.TypeOf(c)]].format, nestedFormat(c))
	if needed > format {
		return nil, errNotUpgraded
	}

	if once, wraps := c.(Once); wraps {
		inner, err := admit(once.Command, format)
		if err != nil {
			return nil, err
		}
		once.Command = inner
		c = once
	}
	if report, isReport := c.(ReportRunner); isReport && format < 18 { // no tag can gate a nested field
		c = report.withoutMinExpiries()
	}

	known := reflect.New(reflect.TypeOf(c)).Elem()
	known.Set(reflect.ValueOf(c))
	for field, value := range known.Fields() {
		gate := gateOf(field)
		if gate.format <= format || value.IsZero() {
			continue
		}
		if gate.refuses {
			return nil, errNotUpgraded
		}
		value.SetZero()
	}
	return known.Interface().(Command), nil
}

// nestedFormat returns the format that the records inside c need. Tags gate only a command's own fields.
func nestedFormat(c Command) uint64 {
	switch c := c.(type) {
	case Reconfigure:
		if c.marksCurrent() {
			return 8
		}
	case CreateToken:
		return c.Token.format()
	case CreateLogin:
		return c.Token.format()
	}
	return oldestFormat
}
