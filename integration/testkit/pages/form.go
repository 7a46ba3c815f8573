package pages

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// omitted stands for lines that a sample leaves out, or for the rest of a line.
const omitted = "..."

// Check returns an error unless each line of the sample has the form of some line of output. The order
// does not matter, because the commands of a pipeline print at the same time.
func (e Example) Check(output string) error {
	var printed []string
	for line := range strings.Lines(output) {
		printed = append(printed, form(line))
	}
	for line := range strings.Lines(e.Sample) {
		line = strings.TrimSpace(line)
		if line == "" || line == omitted {
			continue
		}
		start, shortened := strings.CutSuffix(line, " "+omitted)
		want := form(start)
		matches := func(got string) bool { return got == want || shortened && strings.HasPrefix(got, want+" ") }
		if !slices.ContainsFunc(printed, matches) {
			return fmt.Errorf("the manual shows\n\t%s\nas the output of\n%sbut no line has that form in:\n%s", line, e.Script, output)
		}
	}
	return nil
}

// variable matches the words that differ between runs: numbers and names that contain one, paths, units
// of size, and the empty cells of a table.
var variable = regexp.MustCompile(`[\d/]|^([KMGT]iB|B|-)[,;:]?$`)

// form reduces a line to its fixed words. Each run of variable words becomes one #. A final s is
// dropped, because the plural depends on a count.
func form(line string) string {
	var words []string
	for _, word := range strings.Fields(line) {
		if variable.MatchString(word) {
			word = "#"
		}
		words = append(words, strings.TrimSuffix(strings.TrimRight(word, ",;:"), "s"))
	}
	return strings.Join(slices.Compact(words), " ")
}
