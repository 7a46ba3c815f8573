package fsm

import (
	"errors"
	"fmt"
	"regexp"
)

// addUpgraded makes the walk apply each command to a copy of its state in the newest format too. So that copy has
// records of both formats.
func (w *walk) addUpgraded() {
	w.upgraded = NewTrial()
	for _, c := range w.history {
		_, _ = w.upgraded.Apply(c)
	}

	_, err := w.upgraded.Apply(Upgrade{Format: Format})
	must(err)
	w.upgraded.applied = w.applied // records hold the numbers of log entries
}

// newestFields matches the fields that only the newest format sets, or sets more often. Its group precedes such a field.
var newestFields = regexp.MustCompile(`("Origin":\{[^}]*),"Volume":\d+|,"OwnBackups":true|,"Expiry":\{"At":0,"Lost":\d+\}`)

// newestRefusals matches the refusals that only the newest format has.
var newestRefusals = regexp.MustCompile(`is a standby volume, and a write would stop its updates|already exists with other settings`)

// sharedPart returns the part of a result that both formats have: its value, or the kind of its refusal.
func sharedPart(r Result) string {
	if refusal, refused := errors.AsType[*Error](r.Err); refused {
		return fmt.Sprint("a refusal of kind ", refusal.Kind)
	}
	return newestFields.ReplaceAllString(string(marshalJSON(r.Value)), "$1")
}

// compareUpgraded applies a command in the newest format. It ends the comparison if the states are now meant to differ.
func (w *walk) compareUpgraded(c Command, older Result) {
	tasks := w.upgraded.State().last(counterTask)
	value, err := w.upgraded.Apply(c)
	got, want := sharedPart(Result{value, err}), sharedPart(older)

	clone, clones := withoutKey(c).(Clone)
	repeatsClone := clones && err == nil && w.upgraded.State().last(counterTask) == tasks
	flattensExisting := repeatsClone && !clone.Lazy
	switch {
	case got == want:
		w.tally.inTwoFormats++
	case flattensExisting, newestRefusals.MatchString(fmt.Sprint(err)):
		w.upgraded = nil
	default:
		w.report(c, "has another result in the newest format", fmt.Sprintf("  now: %s (%v)\n  before: %s", got, err, want))
	}
}
