package main

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// An operator breaks code by enclosing it in two texts, in which # stands for the mutant's number. The result calls
// mutantActive only at moments when the mutant would make a difference.
type operator struct{ name, before, after string }

var (
	omit       = operator{"omitted", "if !mutantActive(#) { ", " }"}
	forceTrue  = operator{"always true", "((", ") || mutantActive(#))"}
	forceFalse = operator{"always false", "((", ") && !mutantActive(#))"}
)

// The environment variables of a test binary.
const (
	activeVariable = "MUTATE_ACTIVE" // the number of the active mutant
	traceVariable  = "MUTATE_TRACE"  // a directory, which gets a file for each mutant that would have made a difference
)

// switchSource is added to each package that has mutants. It takes the package's name and the number of all mutants.
const switchSource = `package %s

import (
	"os"
	"strconv"
	"sync/atomic"
)

var (
	mutantNumber, mutantUnset = strconv.Atoi(os.Getenv("` + activeVariable + `"))
	mutantTrace               = os.Getenv("` + traceVariable + `")
	mutantTraced              [%d]atomic.Bool
)

func mutantActive(n int) bool {
	if mutantTrace != "" && !mutantTraced[n].Load() {
		err := os.WriteFile(mutantTrace+"/"+strconv.Itoa(n), nil, 0o600)
		mutantTraced[n].Store(err == nil)
	}
	return mutantUnset == nil && n == mutantNumber
}
`

// instrument returns the content of each file that must change to hold the mutants, which are in the order of their lines.
func instrument(mutants []*mutant) map[string]string {
	type insertion struct {
		offset int
		text   string
	}
	insertions := make(map[*sourceFile][]insertion)
	for _, m := range mutants {
		numbered := strings.NewReplacer("#", strconv.Itoa(m.number))
		insertions[m.file] = append(insertions[m.file],
			insertion{m.from, numbered.Replace(m.operator.before)},
			insertion{m.to, numbered.Replace(m.operator.after)})
	}

	sources := make(map[string]string)
	for file, list := range insertions {
		// Inserting from the end keeps the offsets valid. If two mutants end together, the stable order closes the inner one first.
		slices.SortStableFunc(list, func(a, b insertion) int { return b.offset - a.offset })
		text := file.text
		for _, in := range list {
			text = text[:in.offset] + in.text + text[in.offset:]
		}
		sources[file.name] = text
		sources[filepath.Join(file.dir(), "mutant_switch.go")] = fmt.Sprintf(switchSource, file.pkg, len(mutants))
	}
	return sources
}
