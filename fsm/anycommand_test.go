package fsm

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var anyCommands = flag.Int("any-commands", 0, "the number of commands that TestAnyCommand applies; 0 selects the tier's")

const (
	walkLength = 150
	// fileEvery is the share of the walks that also run on bbolt, which is ten times as slow.
	fileEvery = 16
)

// neverAccepted gives the reason for each command that the walks need not get accepted.
var neverAccepted = map[string]string{
	"RecordFence": "it needs a copyset that has lost two of its three members, and the walks' copysets have one",
}

// TestAnyCommand crosses all commands with each other. Unlike TestInterplay, it has no rows: it fills the fields of
// random commands from the objects that exist, so it also reaches the states that no one has foreseen. Between them, it
// plays the leader's steps, and restores of the metadata.
//
// After each command, nothing has panicked, a refusal has changed nothing but its receipt, and all invariants hold.
// Some walks also run on bbolt, which must give the same results and the same records. A walk in the previous format
// also runs in the newest one, which must give the same results until the two formats are meant to differ.
func TestAnyCommand(t *testing.T) {
	t.Parallel()
	wanted, complete := *anyCommands, true
	switch {
	case wanted != 0:
	case tier.Short():
		wanted, complete = 5_000, false
	default:
		wanted = 150_000
	}

	tally := newWalkTally()
	for number := uint64(0); tally.commands < wanted; number++ {
		format := Format - number/fileEvery%2 // a cluster has the older one while it is upgraded
		w := newWalk(t, tally, number, format)
		if number%fileEvery == 0 {
			w.addFile()
		}
		if format < Format {
			w.addUpgraded()
		}
		w.run()
	}

	for _, key := range slices.Sorted(maps.Keys(tally.findings)) {
		found := tally.findings[key]
		t.Errorf("%d times %s", found.count, found.example)
	}
	t.Logf("seed %d, %d commands: %d with a key, %d on bbolt, %d in two formats, %d refused", testseed.Seed(), tally.commands, tally.keyed, tally.onFile, tally.inTwoFormats, tally.refused)
	if complete {
		tally.checkAllAccepted(t)
	}
}

// A walkTally has the results of all walks.
type walkTally struct {
	commands, keyed, onFile, inTwoFormats, refused int

	accepted map[string]int
	findings map[string]*walkFinding // by their text, without names and numbers
}

type walkFinding struct {
	count   int
	example string // the shortest
}

func newWalkTally() *walkTally {
	return &walkTally{accepted: map[string]int{}, findings: map[string]*walkFinding{}}
}

func (tally *walkTally) checkAllAccepted(t *testing.T) {
	for _, row := range commands[1:] {
		name := commandName(row.command)
		_, wraps := row.command.(Once)
		if _, excused := neverAccepted[name]; tally.accepted[name] == 0 && !excused && !wraps {
			t.Errorf("no %s was accepted: teach the walk its fields, or give the reason in neverAccepted", name)
		}
	}
}

// A walk applies random commands to one state.
type walk struct {
	*Trial
	t      *testing.T
	tally  *walkTally
	random *rand.Rand
	number uint64

	file     *FSM   // nil unless the walk also runs on bbolt
	upgraded *Trial // nil unless the walk also runs in the newest format
	records  []walkRecord
	indexed  string    // the index entries at the time of records
	history  []Command // that has changed the state
	keys     []Once    // for late copies
	over     bool      // the walk has a finding, so its state means nothing

	focus walkFocus
}

// A walkRecord is a record of the trial at an earlier time.
type walkRecord struct {
	table string
	entry
}

// newWalk begins with one cell of TestInterplay's table.
func newWalk(t *testing.T, tally *walkTally, number, format uint64) *walk {
	w := &walk{Trial: NewTrial(), t: t, tally: tally, random: rand.New(rand.NewPCG(testseed.Seed(), number)), number: number}
	start := &scene{t: t, Trial: w.Trial, behind: Format - format}
	start.setUp(pickOne(w.random, lifetimes), pickOne(w.random, conditions))

	w.history = start.played
	w.remember()
	return w
}

// addFile makes the walk apply each command to bbolt too.
func (w *walk) addFile() {
	var err error
	w.file, err = build("walk", func(*FSM) error { return nil })
	must(err)
	for _, c := range w.history {
		w.applyToFile(c)
	}
}

func (w *walk) applyToFile(c Command) Result {
	return w.file.Apply([]LogEntry{{Index: w.file.Applied() + 1, Data: Encode(c, Format)}})[0]
}

func (w *walk) run() {
	for i := 0; i < walkLength && !w.over; i++ {
		w.moveFocus()
		switch chance := w.random.IntN(100); {
		case chance < 20:
			pickOne(w.random, leaderSteps)(w)
		case chance < 23:
			pickOne(w.random, clientSequences)(w)
		case chance < 25 && len(w.keys) > 0:
			w.apply(pickOne(w.random, w.keys))
		default:
			w.request(w.anyCommand())
		}
	}

	if w.file != nil {
		w.compareFile()
		must(w.file.Discard())
	}
}

// request applies a command, with or without an idempotency key.
func (w *walk) request(c Command) {
	if w.random.IntN(3) > 0 {
		w.apply(c)
		return
	}

	key := RequestKey{User: pickOne(w.random, walkUsers), Key: fmt.Sprint("key", w.applied)}
	once := Once{RequestKey: key, Clock: w.State().Clock(), Command: c, Patient: w.random.IntN(4) == 0}
	w.keys = append(w.keys, once)
	w.apply(once)
}

// apply applies a command that the leader would propose, and checks its effects.
func (w *walk) apply(c Command) (value any) {
	c, err := admit(c, w.State().Format())
	waits := err == nil && (w.State().CheckAccepted(c) != nil || NeedsIDs(withoutKey(c)) && !w.knowsIDs(c))
	if w.over || err != nil || waits {
		return nil
	}

	// The log's encoding replaces invalid text, and separates the command from the state's memory.
	c, err = decode(Encode(c, w.State().Format()))
	must(err)
	w.history = append(w.history, c)
	w.tally.commands++
	_, keyed := c.(Once)
	if keyed {
		w.tally.keyed++
	}

	defer func() {
		if cause := recover(); cause != nil {
			w.report(c, fmt.Sprintf("panics: %v", cause), string(debug.Stack()))
		}
	}()
	value, err = w.Apply(c)
	if w.file != nil {
		w.compareResult(c, err)
	}
	if w.upgraded != nil {
		w.compareUpgraded(c, Result{value, err})
	}

	_, refused := errors.AsType[*Error](err)
	switch {
	case err != nil && !refused:
		w.report(c, "is fatal: "+err.Error(), "")
	case w.State().refusedStep != nil:
		w.report(c, "has a refused step: "+w.State().refusedStep.Error(), "")
	case refused:
		w.tally.refused++
		w.checkRefusal(c, keyed, err)
	default:
		w.tally.accepted[nameOf(c)]++
		w.checkState(c)
	}
	return value
}

func (w *walk) checkRefusal(c Command, keyed bool, refusal error) {
	if changed := w.firstChange(keyed); changed != "" {
		w.report(c, fmt.Sprintf("is refused, but has changed %s: %v", changed, refusal), "")
	}
	if keyed {
		w.remember()
	} else {
		w.history = w.history[:len(w.history)-1]
	}
}

func (w *walk) checkState(c Command) {
	if w.firstChange(false) == "" {
		w.history = w.history[:len(w.history)-1]
		return
	}

	w.State().setMeta(metaApplied, w.applied)
	check := checker{State: w.State()}
	check.run(check.invariants, check.groupSizes)
	if err := check.result(); err != nil {
		w.report(c, "breaks an invariant: "+err.Error(), "")
	}

	w.remember()
}

// groupSizes checks that no group is a prefix of another, whose entries the tree would count too.
func (c *checker) groupSizes() {
	sizes := map[indexEntry]int{}
	c.eachEntry(func(e indexEntry) { sizes[indexEntry{index: e.index, group: e.group}]++ }, nil)
	for e, want := range sizes {
		if got := c.count(e.index, e.group); got != want {
			c.fail("group %q of index %c has %d entries, but the tree counts %d", e.group, e.index, want, got)
		}
	}
}

// walkTables has the tables in a fixed order.
var walkTables = slices.Concat(bucketsOf(Format), storedIndexBuckets)

// remember copies the records, without the help of the undo log.
func (w *walk) remember() {
	w.records = w.records[:0]
	for _, name := range walkTables {
		for _, e := range w.tables[name].entries {
			w.records = append(w.records, walkRecord{name, *e})
		}
	}
	w.indexed = w.indexEntries()
}

func (w *walk) indexEntries() string {
	var all []byte
	w.tree.Walk(func(key, value []byte) { all = append(append(all, key...), value...) })
	return string(all)
}

// receiptMeta has the keys of the meta bucket that a receipt changes.
var receiptMeta = []string{clientReceipts.metaWeight, automaticReceipts.metaWeight, metaNumberedReceipts}

// firstChange names the first record that differs from the remembered ones, or returns "".
func (w *walk) firstChange(exceptReceipts bool) string {
	exempt := func(table string, key []byte) bool {
		return exceptReceipts && (table == bucketReceipts || table == bucketMeta && slices.Contains(receiptMeta, string(key)))
	}

	before := w.records
	skipExempt := func() {
		for len(before) > 0 && exempt(before[0].table, before[0].key) {
			before = before[1:]
		}
	}
	for _, name := range walkTables {
		for _, e := range w.tables[name].entries {
			if exempt(name, e.key) {
				continue
			}

			skipExempt()
			if len(before) == 0 || before[0].table != name || !sameEntry(&before[0].entry, e) {
				return fmt.Sprintf("%s %.40q", name, e.key)
			}
			before = before[1:]
		}
	}

	skipExempt()
	if len(before) > 0 {
		return fmt.Sprintf("%s %.40q", before[0].table, before[0].key)
	}
	if w.indexEntries() != w.indexed {
		return "the index tree"
	}
	return ""
}

func sameEntry(a, b *entry) bool {
	sameObject := a.decoded != nil && a.decoded == b.decoded
	return bytes.Equal(a.key, b.key) && (sameObject || bytes.Equal(a.encoded(), b.encoded()))
}

func (w *walk) compareResult(c Command, want error) {
	w.tally.onFile++
	got := w.applyToFile(c).Err
	if fmt.Sprint(got) != fmt.Sprint(want) {
		w.report(c, fmt.Sprintf("gives %v on bbolt, but %v in memory", got, want), "")
	}
}

// compareFile checks the file's records, sums, size and receipt index, all of which an undo must restore.
func (w *walk) compareFile() {
	if w.over {
		return
	}

	last := w.history[len(w.history)-1]
	if diff := cmp.Diff(contents(w.State()), dump(w.file)); diff != "" {
		w.report(last, "leaves other records on bbolt", diff)
	}
	if err := w.file.Check(); err != nil {
		w.report(last, "leaves a file that fails its check: "+err.Error(), "")
	}

	var counted sizeMeter
	must(counted.countAll(w.file.db))
	if size := w.file.Size(); size.Records != counted.read().Records || size.Receipts != counted.read().Receipts {
		w.report(last, "leaves a wrong size", "")
	}
	if want := w.State().indexReceipts().clocks; !reflect.DeepEqual(w.file.receipts.clocks, want) || !reflect.DeepEqual(w.view.receipts.clocks, want) {
		w.report(last, "leaves a wrong index of the receipts", "")
	}
}

var walkDetails = regexp.MustCompile(`"[^"]*"?|[0-9a-f-]{36}|/[^ :,]*|[0-9]+|\{.*`)

// report records a finding about the last command, and ends the walk.
func (w *walk) report(c Command, what, details string) {
	if w.over {
		return
	}
	w.over = true

	var example strings.Builder
	fmt.Fprintf(&example, "%s %.500s\n  in walk %d, format %d, after:\n", nameOf(c), what, w.number, w.State().Format())
	for _, c := range w.history {
		fmt.Fprintf(&example, "    %s%.600s\n", nameOf(c), marshalJSON(withoutKey(c)))
	}
	example.WriteString(details)

	key := nameOf(c) + fmt.Sprintf("%.100s", walkDetails.ReplaceAllString(what, "_"))
	found := w.tally.findings[key]
	if found == nil {
		found = &walkFinding{example: example.String()}
		w.tally.findings[key] = found
	}
	found.count++
	if example.Len() < len(found.example) {
		found.example = example.String()
	}
}
