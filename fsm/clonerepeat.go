package fsm

import (
	"fmt"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/warning"
)

// A Clone may find a clone of the same source at its destination. The rule for used names (repeat.go) judges the content
// of that clone first. The command then succeeds only if the clone has all that the command asks for. It changes no
// setting, because the clone may belong to another caller's work.
//
// The time of an expiry is not compared, because each retry asks for a later one.

// cloneSettingsFormat is the first format in which a repeated Clone refuses a clone that lacks a requested setting,
// and starts a requested flatten. Before it, the command only warns.
const cloneSettingsFormat = 18

// cloned detects a repeated command: it returns the task of an earlier Clone with the same
// arguments, ignoring Lazy. The source may no longer exist, unless c identifies it by snapshot
// name.
func (s *State) cloned(c Clone) (Task, bool) {
	f, ok := s.lookup(c.Destination)
	if !ok || f.Volume == nil || f.Volume.Origin == nil {
		return Task{}, false
	}
	source := c.Path
	if c.Snapshot != uuid.Nil {
		source = c.Snapshot.String()
	} else if c.Name != "" {
		n, err := s.Snapshot(Root, c.Path, c.Name)
		if err != nil {
			return Task{}, false
		}
		source = n.UUID.String()
	}
	v, origin := f.Volume, f.Volume.Origin
	sameSource := origin.Source == source
	if c.takesNewest() { // another snapshot may be the newest by now
		sameSource = origin.NewestOf == c.Path
	}
	samePool := c.Pool == "" || c.Pool == v.Pool
	sameSettings := samePool && origin.ReadOnly == c.ReadOnly && v.Expiry.LocalWrites == c.LocalWrites
	same := v.User == c.User && sameSource && sameSettings
	return s.cloneTask(*v), same
}

// repeat returns the result of c if an equal command has created the clone of the task t.
func (c Clone) repeat(s *State, t Task, schedule *Schedule) (any, error) {
	v := s.volume(t.Volume)
	ofContent, err := s.admitRepeat(s.repeatOfClone(c, v), c.Time)
	if err != nil {
		return nil, err
	}

	if s.Format() >= cloneSettingsFormat {
		if lacking := c.lackingSettings(s, v, schedule); len(lacking) > 0 {
			return nil, refuse(Exists, "%s already exists with other settings: it %s; choose another name, or delete it first", v.Path, strings.Join(lacking, " and "))
		}
		if t, err = c.flattenExisting(s, t); err != nil {
			return nil, err
		}
	}

	ofSettings := s.warnOfKeptSettings(v, c.differences(s, v, schedule))
	t.Warning = warning.Join(ofContent, ofSettings)
	return t, nil
}

// flattenExisting starts the flatten of the clone of the task t, unless c is lazy. It returns the task's new state.
func (c Clone) flattenExisting(s *State, t Task) (Task, error) {
	if c.Lazy {
		return t, nil
	}

	if _, err := (Flatten{User: c.User, Path: c.Destination}).apply(s); err != nil {
		return Task{}, err
	}
	return s.cloneTask(s.volume(t.Volume)), nil
}

// lackingSettings says how the existing clone v falls short of c. Each phrase completes "it".
func (c Clone) lackingSettings(s *State, v Volume, schedule *Schedule) (lacking []string) {
	if v.Size < c.Size {
		lacking = append(lacking, "has only "+bytesize.Text(v.Size))
	}

	lacking = append(lacking, s.lackingSchedule(v, schedule)...)

	if c.Label != "" && c.Label != v.Label {
		lacking = append(lacking, fmt.Sprintf("lacks the label %q", c.Label))
	}

	if expires, shouldExpire := v.Expiry.At != 0, c.ExpiresIn != 0; expires != shouldExpire {
		lacking = append(lacking, c.describeExpiry(s, v))
	}

	switch {
	case v.Expiry.Disposable != c.Disposable:
		lacking = append(lacking, isOrIsNot(v.Expiry.Disposable, "disposable"))
	case v.Expiry.Private != c.Private:
		lacking = append(lacking, isOrIsNot(v.Expiry.Private, "a private copy"))
	}

	if v.Deleting {
		lacking = append(lacking, "waits for its deletion")
	}
	return lacking
}

func isOrIsNot(is bool, what string) string {
	if is {
		return "is " + what
	}
	return "is not " + what
}

// differences lists the settings in which the existing clone v differs from c at all. Old digests cover the words and
// their order (see wording.go).
func (c Clone) differences(s *State, v Volume, schedule *Schedule) (differences []string) {
	if v.Label != c.Label {
		differences = append(differences, fmt.Sprintf("has the label %q", v.Label))
	}

	// A prompt retry asks for a slightly later time, which needs no warning.
	const maxRetryDelay = 30 * 1_000_000
	at, wanted := v.Expiry.At, s.expiryTime(c.Clock, c.ExpiresIn)
	if sameTime := at <= wanted && wanted-at <= min(maxRetryDelay, c.ExpiresIn/2); !sameTime {
		differences = append(differences, c.describeExpiry(s, v))
	}

	if v.Expiry.Disposable != c.Disposable {
		differences = append(differences, isOrIsNot(v.Expiry.Disposable, "disposable"))
	}
	if c.Size != 0 && c.Size != v.Size {
		differences = append(differences, "has "+bytesize.Text(v.Size))
	}
	return append(differences, s.lackingSchedule(v, schedule)...)
}

// lackingSchedule says how v lacks a schedule, if one is requested.
func (s *State) lackingSchedule(v Volume, schedule *Schedule) []string {
	switch {
	case schedule == nil:
	case v.Schedule == nil:
		return []string{"has no schedule"}
	case !s.sameSchedule(*schedule, *v.Schedule):
		return []string{"has another schedule"}
	}
	return nil
}

// describeExpiry says when v expires, as seen at the time of c.
func (c Clone) describeExpiry(s *State, v Volume) string {
	clock := max(s.Clock(), c.Clock)
	switch {
	case v.Expiry.At == 0:
		return "does not expire"
	case v.Expiry.At <= clock:
		return "has expired"
	}
	return fmt.Sprint("expires in ", duration(v.Expiry.At-clock).Round(time.Second))
}

// warnOfKeptSettings returns the warning about the differences of the existing clone v, or "" if there are none.
func (s *State) warnOfKeptSettings(v Volume, differences []string) string {
	switch {
	case len(differences) == 0:
		return ""
	case s.Format() < wordingFormat:
		return warning.UnchangedClone.With(v.Path, strings.Join(differences, " and "))
	}
	return warning.KeptSettings.With(v.Path, strings.Join(differences, " and "))
}
