package main

import (
	"fmt"
	"io"
	"strings"
	"unicode"

	"golang.org/x/text/width"
)

// table prints a header and rows, both tab-separated, in aligned columns.
func table(w io.Writer, header string, rows int, row func(i int) string) error {
	lines := [][]string{strings.Split(header, "\t")}
	for i := range rows {
		cells := strings.Split(row(i), "\t")
		for n, cell := range cells {
			cells[n] = word(cell)
		}
		lines = append(lines, cells)
	}
	widths := make([]int, len(lines[0]))
	for _, cells := range lines {
		for i, cell := range cells {
			widths[i] = max(widths[i], columns(cell))
		}
	}
	var text strings.Builder
	for _, cells := range lines {
		for i, cell := range cells {
			text.WriteString(cell)
			if i < len(cells)-1 {
				text.WriteString(strings.Repeat(" ", widths[i]-columns(cell)+2))
			}
		}
		text.WriteByte('\n')
	}
	_, err := io.WriteString(w, text.String())
	return err
}

// columns returns the display width of text in terminal columns.
func columns(text string) (n int) {
	for _, r := range text {
		n += columnsOf(r)
	}
	return n
}

func columnsOf(r rune) int {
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
		if fit -= columnsOf(r); fit < 0 {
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
	for _, row := range f {
		widest = max(widest, len(row.label))
	}
	var text strings.Builder
	for _, row := range f {
		fmt.Fprintf(&text, "%-*s  %s\n", widest, row.label, strings.ReplaceAll(plain(row.line), "\n", `\n`))
	}
	_, err := io.WriteString(w, text.String())
	return err
}
