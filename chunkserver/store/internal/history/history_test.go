package history

import (
	"fmt"
	"maps"
	"math"
	"reflect"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

var token = chunk.Token{Attachment: 1, Seq: 2}

// entry returns a write to volume 1 in copyset 0. Its segment and its slot have the number of its LSN.
func entry(lsn chunk.LSN) *journal.Record {
	return &journal.Record{
		Kind: journal.KindEntry, Epoch: 2, LSN: lsn, At: journal.Position{Segment: uint64(lsn)}, Slots: []slots.ID{slots.ID(lsn)},
		Op: &chunk.Op{Ref: chunk.Ref{Volume: 1}, Token: token},
	}
}

func control(kind journal.Kind, epoch chunk.Epoch, lsn chunk.LSN) func(*Table) {
	return func(table *Table) { table.Apply(&journal.Record{Kind: kind, Epoch: epoch, LSN: lsn}) }
}

// inSync returns a table whose copyset 0 is in sync in epoch 2. It has five entries, of which three are committed.
func inSync() *Table {
	table := New()
	control(journal.KindPromise, 2, 0)(table)
	control(journal.KindTrust, 2, 0)(table)
	for lsn := range chunk.LSN(5) {
		table.Apply(entry(lsn + 1))
	}
	table.Commit(0, 3)
	return table
}

func expect[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s: %+v, want %+v", what, got, want)
	}
}

// firstMark is the mark of epoch 2.
var firstMark = ancestry.Mark(chunk.Position{}, 2, 1, 1)

// marked is like inSync, but the history begins with firstMark.
func marked() *Table {
	table := inSync()
	table.of(0).takeFrom(&firstMark)
	return table
}

// resetAfter returns a reset to a history that has the entries of epoch 2 up to an LSN, and ends at LSN 9 of epoch 3.
func resetAfter(lsn chunk.LSN) func(*Table) {
	second := ancestry.Mark(chunk.Position{Epoch: 2, LSN: lsn}, 3, 2, 1)
	tokens := map[chunk.VolumeID]chunk.Token{firstMark.Ref.Volume: firstMark.Token, second.Ref.Volume: second.Token}
	return func(table *Table) {
		table.Apply(&journal.Record{Kind: journal.KindReset, Epoch: 3, LSN: 9, Tokens: tokens})
	}
}

// checkpoints accumulates the captures of copyset 0, as the store's database does.
type checkpoints struct {
	tokens map[chunk.VolumeID]chunk.Token
	count  int // of the last capture
}

// restart takes a checkpoint of a table, and returns the table that a restart would load.
func (c *checkpoints) restart(table *Table) *Table {
	capture := table.Capture()
	saved := capture.Copysets[0]
	c.count = capture.Count
	if saved.Replaced || c.tokens == nil {
		c.tokens = make(map[chunk.VolumeID]chunk.Token)
	}
	maps.Copy(c.tokens, saved.Tokens)
	maps.DeleteFunc(c.tokens, func(_ chunk.VolumeID, token chunk.Token) bool { return token == chunk.Token{} })
	saved.Tokens = c.tokens

	restarted := New()
	restarted.Restore(map[chunk.CopysetID]Saved{0: saved})
	return restarted
}

func TestDistrust(t *testing.T) {
	for name, test := range map[string]struct {
		next func(*Table)
		want ancestry.Trust
	}{
		"another stream":        {resetAfter(2), ancestry.Trust{Proven: 2, Presumed: 3}},
		"the end of the resync": {control(journal.KindTrust, 3, 0), ancestry.Trust{Proven: 9}},
		"a drop":                {control(journal.KindDrop, 0, 0), ancestry.Trust{}},
		"a metadata restore":    {control(journal.KindPromise, 3+chunk.Generation, 0), ancestry.Trust{}},
		"a lost record":         {func(table *Table) { table.MarkGaps(map[chunk.CopysetID]bool{0: true}) }, ancestry.Trust{}},
	} {
		var saved checkpoints
		table := marked()
		resetAfter(2)(table)
		table = saved.restart(table)
		test.next(table)
		expect(t, "trust after "+name, table.Trust(0), test.want)
		expect(t, "trust after a restart and "+name, saved.restart(table).Trust(0), test.want)
	}
}

func TestOldMarksAreDeleted(t *testing.T) {
	var saved checkpoints
	table := inSync()
	for lsn := chunk.LSN(6); lsn < 300; lsn++ {
		r := entry(lsn)
		r.Op = new(ancestry.Mark(chunk.Position{LSN: lsn - 1}, chunk.Epoch(lsn), 1, 1))
		table.Apply(r)
		table = saved.restart(table)
	}
	if len(saved.tokens) > 128 || saved.tokens[1] != token {
		t.Errorf("%d tokens are saved, and the volume's is %v", len(saved.tokens), saved.tokens[1])
	}
}

func TestTrust(t *testing.T) {
	type steps []func(*Table)
	var (
		reset      = resetAfter(4)
		trust      = control(journal.KindTrust, 3, 0)
		restore    = control(journal.KindPromise, 3+chunk.Generation, 0)
		commitAll  = func(table *Table) { table.Commit(0, 99) }
		loseEnd    = func(table *Table) { table.TruncateAll() }
		loseRecord = func(table *Table) { table.MarkGaps(map[chunk.CopysetID]bool{0: true}) }
	)
	for name, test := range map[string]struct {
		steps   steps
		trusted chunk.LSN
		whole   chunk.Epoch
		gap     bool
	}{
		"in sync":                         {nil, 3, 2, false},
		"a commit beyond the end":         {steps{commitAll}, 5, 2, false},
		"during a resync":                 {steps{reset, commitAll}, 3, 0, false},
		"after a resync":                  {steps{reset, trust}, 9, 3, false},
		"a primary that has lost entries": {steps{control(journal.KindReset, 3, 2)}, 0, 0, false},
		"dropped":                         {steps{control(journal.KindDrop, 0, 0)}, 0, 0, false},
		"a lost journal":                  {steps{loseEnd, commitAll, loseEnd}, 3, 2, true},
		"a resync after a lost journal":   {steps{loseEnd, reset}, 3, 0, false},
		"a lost record":                   {steps{loseRecord}, 0, 2, true},
		"a metadata restore":              {steps{restore}, 3, 2, false},
		"a restore after an idle epoch":   {steps{trust, restore}, 0, 3, false},
		"a restore during a resync":       {steps{reset, restore}, 0, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			live, restarted := marked(), New()
			for _, step := range test.steps {
				step(live)
			}
			restarted.Restore(live.Capture().Copysets)

			expect(t, "states after a restart", restarted.States(), live.States())
			for _, table := range []*Table{live, restarted} {
				expect(t, "trusted", table.Trusted(0), test.trusted)
				expect(t, "whole", table.Whole(0), test.whole)
				expect(t, "gap", table.HasGap(0), test.gap)
			}
		})
	}
}

func TestPromiseNeverDecreases(t *testing.T) {
	table := inSync()
	table.Renew(map[chunk.CopysetID]chunk.Epoch{0: 7})
	control(journal.KindPromise, 6, 0)(table)
	control(journal.KindDrop, 0, 0)(table)
	expect(t, "promise", table.States()[0].Promised, 7)
}

func TestTruncateAll(t *testing.T) {
	table := inSync()
	table.Apply(&journal.Record{Kind: journal.KindPromise, Copyset: 1, Epoch: 1})
	expect(t, "replicas with data", table.TruncateAll(), []chunk.CopysetID{0})
	expect(t, "gap of the empty replica", table.HasGap(1), true)
	expect(t, "tails", table.Capture().Tails, nil)
}

func TestCaptureHasOnlyChangedTokens(t *testing.T) {
	table := inSync()
	expect(t, "new tokens", table.Capture().Copysets[0].Tokens, map[chunk.VolumeID]chunk.Token{1: token})

	table.Apply(entry(6))
	c := table.Capture()
	expect(t, "changed tokens", len(c.Copysets[0].Tokens), 0)
	expect(t, "copysets and tokens", c.Count, 2)

	control(journal.KindReset, 3, 9)(table)
	expect(t, "replaced after a reset", table.Capture().Copysets[0].Replaced, true)
	expect(t, "replaced again", table.Capture().Copysets[0].Replaced, false)
}

func TestReplayRebuildsTail(t *testing.T) {
	table := New()
	table.Restore(inSync().Capture().Copysets)
	for lsn := range chunk.LSN(5) {
		table.Retain(entry(lsn + 1))
	}
	table.Trim()
	table.Pin(0, 5, []slots.ID{50})

	c := table.Capture()
	expect(t, "first segment", c.FirstSegment(journal.Position{Segment: 9}), 4)
	expect(t, "pinned slots", c.Pinned, map[slots.ID]struct{}{4: {}, 50: {}})
	expect(t, "entries before segment 5", table.Before(5), []journal.Position{{Segment: 4}})

	table.Forget(entry(4).At)
	for lsn, want := range map[chunk.LSN]bool{3: false, 4: false, 5: true} {
		_, found := table.Find(0, lsn)
		expect(t, fmt.Sprint("entry ", lsn, " is in the tail"), found, want)
	}

	table.Retain(&journal.Record{Kind: journal.KindMark, Damage: journal.Skipped})
	expect(t, "tails after a record that may have been a reset", table.Capture().Tails, nil)
}

// The journal retains every entry that the database considers uncommitted, even one that is
// committed as the checkpoint starts.
func TestCommitBesideCheckpoint(t *testing.T) {
	table := New()
	for id := range chunk.CopysetID(300) {
		table.Commit(1+id, 0) // collecting them takes some time
	}
	for lsn := chunk.LSN(1); lsn <= 2000; lsn++ {
		table.Apply(entry(lsn))
		var committing sync.WaitGroup
		committing.Go(func() { table.Commit(0, lsn) })
		c := table.Capture()
		committing.Wait()

		first := c.FirstSegment(journal.Position{Segment: math.MaxUint64})
		if c.Copysets[0].Commit < lsn && first > uint64(lsn) {
			t.Fatalf("the journal would begin with segment %d, after entry %d", first, lsn)
		}
	}
}

// The salvage of a corrupt database trusts its records only if their number equals the saved count.
func TestCountIncludesDistrust(t *testing.T) {
	var saved checkpoints
	table := marked()
	resetAfter(2)(table)
	table = saved.restart(table)
	expect(t, "the count during the resync", saved.count, 1+len(saved.tokens))

	control(journal.KindTrust, 3, 0)(table)
	saved.restart(table)
	expect(t, "the count after the resync", saved.count, 1+len(saved.tokens))
}
