package main

import (
	"cmp"
	"context"
	"fmt"
	"go/build"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// A line has the mutants that begin on one source line.
type line []*mutant

// hunkHeader matches the first new line of a diff's hunk, and the number of new lines unless that is 1.
var hunkHeader = regexp.MustCompile(`^@@ \S+ \+(\d+)(?:,(\d+))? @@`)

// changedLines returns the lines below paths that differ from a commit and have mutants.
func changedLines(ctx context.Context, base string, paths []string) ([]line, error) {
	args := []string{"diff", "--unified=0", "--no-prefix", "--no-color", "--no-ext-diff", "--find-renames", base, "--"}
	git := exec.CommandContext(ctx, "git", append(args, paths...)...)
	git.Stderr = os.Stderr
	diff, err := git.Output()
	if err != nil {
		return nil, fmt.Errorf("compare with %s: %w", base, err)
	}

	var changed []line
	var inFile map[int]line
	for text := range strings.SplitSeq(string(diff), "\n") {
		if name, ok := strings.CutPrefix(text, "+++ "); ok {
			inFile = nil
			if !isProductCode(name) {
				continue
			}
			if inFile, err = mutantsOf(name); err != nil {
				return nil, err
			}
		} else if hunk := hunkHeader.FindStringSubmatch(text); hunk != nil {
			first, _ := strconv.Atoi(hunk[1]) // the pattern admits only digits
			count, _ := strconv.Atoi(cmp.Or(hunk[2], "1"))
			for n := first; n < first+count; n++ {
				if inFile[n] != nil {
					changed = append(changed, inFile[n])
				}
			}
		}
	}
	return changed, nil
}

// isProductCode reports whether a file is Go code for this platform, and belongs to no test or package of test helpers.
func isProductCode(name string) bool {
	dir := filepath.Dir(name)
	forTests := strings.HasSuffix(name, "_test.go") || strings.HasSuffix(dir, "test") || strings.Contains(dir, "testdata")
	if forTests || filepath.Ext(name) != ".go" {
		return false
	}
	compiled, err := build.Default.MatchFile(dir, filepath.Base(name))
	return err == nil && compiled
}

// choose returns one mutant each of up to count lines, in the order of the lines. It numbers them from 0.
func choose(lines []line, count int, seed uint64) []*mutant {
	random := rand.New(rand.NewPCG(seed, 0))
	indexes := random.Perm(len(lines))[:min(count, len(lines))]
	slices.Sort(indexes)

	var chosen []*mutant
	for number, i := range indexes {
		m := lines[i][random.IntN(len(lines[i]))]
		m.number = number
		chosen = append(chosen, m)
	}
	return chosen
}
