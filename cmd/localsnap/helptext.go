package main

import (
	"fmt"
	"io"
	"strings"
)

const (
	// helpWidth is the number of columns of the help.
	helpWidth = 80
	// maxTermWidth is the length of the longest term that its description begins beside.
	maxTermWidth = 24
)

// A definition is a command, argument or flag with its help text.
type definition struct{ term, text string }

// helpText lays out the blocks of a page of help.
type helpText struct{ blocks []string }

func (h *helpText) print(w io.Writer) error {
	_, err := fmt.Fprintln(w, strings.Join(h.blocks, "\n\n"))
	return err
}

// isVerbatim reports whether a paragraph is indented, as commands are. Its lines are not wrapped.
func isVerbatim(paragraph string) bool { return strings.HasPrefix(paragraph, "  ") }

func (h *helpText) prose(text string) {
	for paragraph := range strings.SplitSeq(text, "\n\n") {
		if isVerbatim(paragraph) {
			h.blocks = append(h.blocks, paragraph)
		} else if paragraph != "" {
			h.blocks = append(h.blocks, wrapWords(paragraph, 0))
		}
	}
}

func (h *helpText) definitions(heading string, list []definition) {
	if len(list) == 0 {
		return
	}
	width := 0
	for _, d := range list {
		width = max(width, min(len(d.term), maxTermWidth))
	}
	lines := []string{heading + ":"}
	for _, d := range list {
		if len(d.term) > width {
			lines = append(lines, "  "+d.term)
			d.term = ""
		}
		start := fmt.Sprintf("  %-*s  ", width, d.term)
		lines = append(lines, start+wrapWords(d.text, len(start)))
	}
	h.blocks = append(h.blocks, strings.Join(lines, "\n"))
}

// wrapWords breaks text into lines that begin at a column. The caller indents the first one.
func wrapWords(text string, column int) string {
	var lines []string
	for word := range strings.FieldsSeq(text) {
		if last := len(lines) - 1; last >= 0 && column+len(lines[last])+1+len(word) <= helpWidth {
			lines[last] += " " + word
		} else {
			lines = append(lines, word)
		}
	}
	return strings.Join(lines, "\n"+strings.Repeat(" ", column))
}
