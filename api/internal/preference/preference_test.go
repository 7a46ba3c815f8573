package preference

import (
	"slices"
	"testing"
)

// A check is one health check, with the label that the balancer must prefer afterward.
type check struct {
	label string
	view  View
	want  string
}

func follows(label, self, leader string, term uint64, want string) check {
	return check{label, View{Self: self, Leader: leader, Term: term}, want}
}

func TestUpdate(t *testing.T) {
	settled := []check{follows("s1", "c", "a", 5, ""), follows("s2", "a", "a", 5, "s2"), follows("s3", "b", "a", 5, "s2")}
	lowerTerm := func(want string) check { return follows("s1", "c", "c", 1, want) }
	for name, checks := range map[string][]check{
		"a follower names the next leader":       {follows("s3", "b", "c", 6, "s1")},
		"a former leader wakes up":               {follows("s3", "b", "b", 6, "s3"), follows("s2", "a", "a", 5, "s3")},
		"the leader steps down":                  {follows("s2", "a", "", 5, ""), follows("s3", "b", "a", 5, "")},
		"a follower is cut off":                  {follows("s3", "b", "", 9, "s2")},
		"the balancer does not list the leader":  {follows("s3", "b", "d", 6, "")},
		"another server takes the leader's line": {follows("s2", "d", "a", 5, "")},
		"the leader drains, and returns": {
			{"s2", View{Self: "a", Leader: "a", Term: 5, Draining: true}, ""}, follows("s1", "c", "a", 5, ""), follows("s2", "a", "a", 7, "s2"),
		},
		"a restore lowers the term": append(slices.Repeat([]check{lowerTerm("s2")}, maxDoubts), lowerTerm("s1")),
		"one server keeps lagging":  slices.Repeat([]check{lowerTerm("s2"), settled[2]}, 2*maxDoubts),
	} {
		t.Run(name, func(t *testing.T) {
			var stored, got string
			for i, c := range slices.Concat(settled, checks) {
				stored, got = Update(stored, c.label, c.view)
				if got != c.want {
					t.Fatalf("check %d prefers %q, want %q; the memo is %s", i, got, c.want, stored)
				}
			}
		})
	}
}

func TestInvalidMemoCountsAsEmpty(t *testing.T) {
	for _, stored := range []string{"", "-", "null", "{}", `{"Term":99,"Servers":{"s1":"x"}}`} {
		if _, got := Update(stored, "s1", View{Self: "a", Leader: "a", Term: 1}); got != "s1" {
			t.Errorf("the memo %q prefers %q", stored, got)
		}
	}
}
