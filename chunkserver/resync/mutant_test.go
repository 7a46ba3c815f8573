package resync

import (
	"testing"

	"github.com/localsnap/localsnap/integration/mutants"
)

// TestMutants shows that the tests can see what they are to guard against.
func TestMutants(t *testing.T) {
	mutants.Hunt{Test: "TestAttempt", Args: []string{"-seeds", "20000"}}.Catch(t, []mutants.Mutant{
		{Name: "compare only what the primary has changed", File: "survey.go",
			Old: "t.Fresh | o.Fresh |", New: "t.Fresh |"},
		{Name: "compare only what the member has changed", File: "survey.go",
			Old: "t.Fresh | o.Fresh |", New: "o.Fresh |"},
		{Name: "keep what the primary has freed", File: "survey.go",
			Old: "o.Fresh | (t.Parts ^ o.Parts)", New: "o.Fresh | (t.Parts &^ o.Parts)"},
		{Name: "keep layers that the primary does not have", File: "survey.go",
			Old: "for _, o := range ours {", New: "for _, o := range ours[:0] {"},
		{Name: "forget the chunks that only the member has", File: "survey.go",
			Old: "case len(theirs) == 0 && len(ours) == 0:", New: "case len(theirs) == 0:"},
		{Name: "don't compare again what was purged", File: "attempt.go",
			Old: "case len(a.redo) > 0:", New: "case false:"},
		{Name: "compare again only what was purged in the first turn", File: "attempt.go",
			Old: "(a.open == nil || a.open[ref])", New: "a.open == nil", By: "TestPurgedWhileItIsCopied"},
		{Name: "finish before all copies have come", File: "attempt.go",
			Old: "case a.copying > 0:", New: "case false:"},
		{Name: "ask for any number of parts", File: "attempt.go",
			Old: "for a.copying < maxCopying {", New: "for {"},
		{Name: "take a copy that could not be stored for one that was", File: "attempt.go",
			Old: "&& a.redo[t.Part.Ref]", New: "&& t.Part.Ref.Volume > 0", By: "TestPurgedWhileItIsCopied"},
		{Name: "bring a copy up to date that is out", File: "attempt.go",
			Old: "		if a.out {\n			return nil, nil", New: "		if false {\n			return nil, nil", By: "TestOutCopyMakesRoom"},
		{Name: "keep trimmed parts", File: "survey.go",
			Old: "b.stale.Parts = append(b.stale.Parts, part)", New: "_ = part", By: "TestOutReplicaShedsFreedBlocks"},
		{Name: "keep the freed blocks of shrunk parts", File: "attempt.go",
			Old: "append(a.stale.Shrunk, b.stale.Shrunk...)", New: "nil", By: "TestOutReplicaShedsFreedBlocks"},
		{Name: "shed shrunk parts entirely", File: "survey.go",
			Old: "case theirs == 0:", New: "case theirs >= 0:", By: "TestOutReplicaShedsFreedBlocks"},
		{Name: "claim what others have claimed", File: "room.go",
			Old: "left = left.Without(claim)", New: "_ = claim", By: "TestClaims"},
		{Name: "fill a disk that has run full at once", File: "room.go",
			Old: "r.ranFull || c.Need.Bytes", New: "c.Need.Bytes", By: "TestMargin"},
		{Name: "make room only for copies that were refused", File: "room.go",
			Old: "rejected || r.left.Admit(r.minFree) != nil", New: "rejected", By: "TestPressed"},
	})
}
