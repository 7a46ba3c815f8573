package main

import (
	"bufio"
	"fmt"
	"io"
	"strings"
	"unicode"

	"golang.org/x/text/width"
)

// row holds the cells of one line of a table. A cell is printed as by fmt.Sprint, and may hold any text.
type row []any

// maxAligned is the width of the widest cell that widens its column. A wider cell shifts only its own
// row, so that one long name does not pad every line.
const maxAligned = 160

// table prints a tab-separated header and the rows that cells returns, in aligned columns.
func table(w io.Writer, header string, rows int, cells func(i int) row) error {
	lines := [][]string{strings.Split(header, "\t")}
	for i := range rows {
		var line []string
		for _, cell := range cells(i) {
			line = append(line, word(fmt.Sprint(cell)))
		}
		lines = append(lines, line)
	}
	widths := make([]int, len(lines[0]))
	for _, line := range lines {
		for i, cell := range line {
			if n := columns(cell); n <= maxAligned {
				widths[i] = max(widths[i], n)
			}
		}
	}
	text := bufio.NewWriter(w)
	for _, line := range lines {
		for i, cell := range line {
			text.WriteString(cell)
			if i < len(line)-1 {
				text.WriteString(strings.Repeat(" ", max(widths[i]-columns(cell), 0)+2))
			}
		}
		text.WriteByte('\n')
	}
	return text.Flush()
}

// columns returns the display width of text in terminal columns.
func columns(text string) (n int) {
	for _, r := range text {
		n += columnsOf(r)
	}
	return n
}

func columnsOf(r rune) int {
	if r <= unicode.MaxASCII { // spares the lookups in most tables
		return 1
	}
	if unicode.In(r, unicode.Mn, unicode.Me) {
		return 0 // combining mark
	}
	switch width.LookupRune(r).Kind() {
	case width.EastAsianWide, width.EastAsianFullwidth:
		return 2
	}
	return 1
}

// truncate returns the longest prefix of line that is at most fit columns wide.
func truncate(line string, fit int) string {
	for i, r := range line {
		fit -= columnsOf(r)
		if fit < 0 {
			return line[:i]
		}
	}
	return line
}

// form is a list of labeled values, each of one or more lines.
type form []struct{ label, line string }

func (f *form) add(label string, lines ...string) {
	for _, line := range lines {
		*f = append(*f, struct{ label, line string }{label, line})
		label = ""
	}
}

// print prints the labels and values in two columns.
func (f form) print(w io.Writer) error {
	widest := 0
	for _, field := range f {
		widest = max(widest, len(field.label))
	}
	var text strings.Builder
	for _, field := range f {
		fmt.Fprintf(&text, "%-*s  %s\n", widest, field.label, strings.ReplaceAll(plain(field.line), "\n", `\n`))
	}
	_, err := io.WriteString(w, text.String())
	return err
}
