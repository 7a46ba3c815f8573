package fsm

import (
	"bytes"
	"encoding/gob"
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A keyedStep is one entry of a log that a release has applied, with the results of that release.
type keyedStep struct {
	Command string // encoded
	Outcome string // see comparedOutcome
	Digest  string // of the state after the entry; may be shortened or empty
}

// In format 12, a receipt stores the text of a refusal or a warning, and the servers compare their receipts. A server
// that words a message differently from version 0.9.0, or checks in another order, would stop during an upgrade.
//
// Version 0.9.0 wrote the fixture. Each of its logs upgrades a new cluster to format 12, and then has only keyed
// commands. Never regenerate it: gate the change that has made this test fail.
func TestKeyedCommandsOfFormat12KeepTheirResults(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	var logs [][]keyedStep
	must(json.Unmarshal(gunzip(t, "testdata/c9345904/keyed.gz"), &logs))
	replayKeyedLogs(t, logs, 12)
}

// In format 13, a message may change, but each effect and the kind of each refusal must stay as in version 0.10.0.
//
// That version wrote the fixture, so never regenerate it either. Many of its logs are random walks of an image volume.
// It uses gob, because a JSON string cannot hold the type bytes from 128 on.
func TestKeyedCommandsOfFormat13KeepTheirResults(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	replayKeyedLogs(t, readKeyedLogs(t, "testdata/206d75c5/keyed.gob.gz"), 13)
}

// The same holds for format 14 and version 0.11.0, which wrote this fixture.
func TestKeyedCommandsOfFormat14KeepTheirResults(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	replayKeyedLogs(t, readKeyedLogs(t, "testdata/99f9306c/keyed.gob.gz"), 14)
}

// The same holds for format 15 and version 0.12.0, which wrote this fixture. Its requests have births.
func TestKeyedCommandsOfFormat15KeepTheirResults(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	replayKeyedLogs(t, readKeyedLogs(t, "testdata/8bdc0088/keyed.gob.gz"), 15)
}

// The same holds for format 16 and version 0.13.0, which wrote this fixture with Go 1.26.
func TestKeyedCommandsOfFormat16KeepTheirResults(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	replayKeyedLogs(t, readKeyedLogs(t, "testdata/24b04b41/keyed.gob.gz"), 16)
}

// The same holds for format 17 and version 0.14.0. That version wrote this fixture with the walks of TestAnyCommand, so
// only some of its commands have a key. A log ends before the first command at which that version has stopped.
func TestKeyedCommandsOfFormat17KeepTheirResults(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	replayKeyedLogs(t, readKeyedLogs(t, "testdata/dfd7f4a7/keyed.gob.gz"), 17)
}

func readKeyedLogs(t *testing.T, path string) (logs [][]keyedStep) {
	must(gob.NewDecoder(bytes.NewReader(gunzip(t, path))).Decode(&logs))
	return logs
}

// replayKeyedLogs replays each log on a new state. Together, the logs must contain each command of their format.
func replayKeyedLogs(t *testing.T, logs [][]keyedStep, format uint64) {
	replayed := make(map[reflect.Type]bool)
	for i, log := range logs {
		f := open(t)
		for j, step := range log {
			c := replayKeyedStep(t, f, step, format)
			if t.Failed() {
				t.Fatalf("log %d differs at entry %d: %s", i, j+1, step.Command[2:])
			}
			replayed[reflect.TypeOf(c)] = true
		}
	}

	replayed[reflect.TypeFor[Once]()] = true
	for _, row := range commands[1:] {
		if row.format <= format && !replayed[reflect.TypeOf(row.command)] {
			t.Errorf("the fixture has no keyed %T", row.command)
		}
	}
}

// replayKeyedStep applies a step, and compares the results. It returns the command without its key.
func replayKeyedStep(t *testing.T, f *FSM, step keyedStep, format uint64) Command {
	entry := LogEntry{Index: f.Applied() + 1, Data: []byte(step.Command)}
	result := f.Apply([]LogEntry{entry})[0]

	if outcome := comparedOutcome(result, format); outcome != step.Outcome {
		t.Errorf("the outcome is %q, but was %q", outcome, step.Outcome)
	}

	if step.Digest != "" {
		digest, err := f.Digest()
		must(err)
		if !strings.HasPrefix(digest.Sum, step.Digest) {
			t.Error("the state differs, because of this entry or of an earlier one")
		}
	}

	c, err := decode(entry.Data)
	must(err)
	if keyed, wraps := c.(Once); wraps {
		return keyed.Command
	}
	return c
}

// comparedOutcome returns the part of a result on which the servers of a format must agree. That is the text of the
// refusal or of the warning, and from format 13 on only the kind of the refusal.
func comparedOutcome(result Result, format uint64) string {
	refusal, refused := errors.AsType[*Error](result.Err)
	if !refused {
		must(result.Err)
	}

	comparesText := format < wordingFormat
	switch {
	case refused && comparesText:
		return refusal.Detail
	case refused:
		return kindNames[refusal.Kind]
	case comparesText:
		return WarningOf(result.Value)
	}
	return ""
}
