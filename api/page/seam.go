package page

import (
	"fmt"
	"hash/crc32"
	"strings"
)

// If rows are deleted while a visitor reads a page, later rows move onto that page, and the next one would omit them. So
// the link to the next page has a seam, with the marks of the two rows between which the page has ended.

// seamReach is the number of rows before a page that a listing without a scan reads, to find the seam.
const seamReach = 20 * pageRows

// mark identifies a row, usually uniquely.
func (c columns[T]) mark(row T) string {
	return fmt.Sprintf("%08x", crc32.ChecksumIEEE([]byte(strings.Join(c.text(row), "\n"))))
}

// visibleRows returns the rows of l's page, and records their place in l. The first of rows has the index first.
func (c columns[T]) visibleRows(l *listing, rows []T, first int) []T {
	start := c.findSeam(l.seam, rows, l.from-first)
	l.from = first + start

	end := min(start+pageRows, len(rows))
	if end < len(rows) {
		l.nextSeam = c.mark(rows[end-1]) + "-" + c.mark(rows[end])
	}

	rows = rows[min(start, end):end]
	l.shown = len(rows)
	return rows
}

// findSeam returns the index of the first row after a seam that used to precede the index start. It never returns
// a later index: the seam's rows may have moved by their sort key, and a repeated row does no harm.
func (c columns[T]) findSeam(seam string, rows []T, start int) int {
	before, after, hasSeam := strings.Cut(seam, "-")
	if !hasSeam {
		return start
	}

	isSeam := func(i int) bool {
		followsLast := i > 0 && c.mark(rows[i-1]) == before
		return followsLast || i < len(rows) && c.mark(rows[i]) == after
	}
	for i := min(start, len(rows)); i >= 0; i-- {
		if isSeam(i) {
			return i
		}
	}
	for i := start + 1; i <= len(rows); i++ {
		if isSeam(i) {
			return start
		}
	}
	return max(0, min(start, len(rows))-pageRows) // both rows are gone, probably with others of the last page
}
