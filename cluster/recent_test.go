package cluster

import (
	"testing"

	"github.com/hashicorp/raft"
)

func TestRecentCommands(t *testing.T) {
	entry := func(index, term uint64, data string) *raft.Log {
		return &raft.Log{Index: index, Term: term, Data: []byte(data)}
	}
	var mine recentCommands
	mine.add([]*raft.Log{entry(5, 1, "a"), entry(7, 1, "b"), {Index: 8, Type: raft.LogConfiguration}, entry(9, 2, "c")})
	for name, test := range map[string]struct {
		theirs []*raft.Log
		differ bool
	}{
		"the same commands":       {[]*raft.Log{entry(5, 1, "a"), entry(7, 1, "b"), entry(9, 2, "c")}, false},
		"it lags":                 {[]*raft.Log{entry(2, 1, "z"), entry(5, 1, "a")}, false},
		"it has restarted":        {[]*raft.Log{entry(9, 2, "c"), entry(10, 2, "d")}, false},
		"no entry in common":      {[]*raft.Log{entry(10, 2, "d")}, false},
		"nothing yet":             {nil, false},
		"other data":              {[]*raft.Log{entry(7, 1, "B"), entry(9, 2, "c")}, true},
		"another term":            {[]*raft.Log{entry(9, 3, "c")}, true},
		"another index":           {[]*raft.Log{entry(5, 1, "a"), entry(6, 1, "b"), entry(9, 2, "c")}, true},
		"a command in a gap":      {[]*raft.Log{entry(6, 1, "x")}, true},
		"a command that it lacks": {[]*raft.Log{entry(5, 1, "a"), entry(9, 2, "c")}, true},
	} {
		var theirs recentCommands
		if test.theirs != nil {
			theirs.add(test.theirs)
		}
		if got := mine.contradicts(theirs.checksum(mine.known())); got != test.differ {
			t.Errorf("%s: the members differ: %v", name, got)
		}
	}
	earlier := mine.checksum(mine.known())
	mine.forget()
	mine.skip(span{9, 12})
	if mine.contradicts(earlier) || !mine.known().empty() {
		t.Errorf("after a snapshot, the member knows the entries %v", mine.known())
	}
}

// Two members forget their oldest commands at different times, and still agree.
func TestRecentCommandsAreBounded(t *testing.T) {
	var early, late recentCommands
	for index := uint64(1); index <= 3*maxRecent; index++ {
		entry := []*raft.Log{{Index: index, Term: 1}}
		early.add(entry)
		if index > maxRecent/3 {
			late.add(entry)
		}
	}
	for _, r := range []*recentCommands{&early, &late} {
		known := r.known()
		if n := len(r.commands); n > maxRecent || n < maxRecent/2 || known.Last-known.After != uint64(n) {
			t.Errorf("a member has %d commands for the entries %v", n, known)
		}
	}
	if theirs := late.checksum(early.known()); theirs.empty() || early.contradicts(theirs) || late.contradicts(early.checksum(late.known())) {
		t.Errorf("the members differ in the entries %v", theirs.span)
	}
}
