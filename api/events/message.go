package events

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/internal/webhook"
	"github.com/localsnap/localsnap/fsm"
)

const (
	// maxMessage bounds the events of a message, in bytes, so that the body fits the 4 KiB of ntfy.
	maxMessage = 1200
	// maxHeadline bounds the sentence that states a fault, in bytes.
	maxHeadline = 100
)

var urgencies = map[fsm.Severity]webhook.Urgency{fsm.Problem: webhook.Urgent, fsm.Warning: webhook.Normal, fsm.Resolved: webhook.Calm, fsm.Note: webhook.Calm}

// compose returns a message of the first n events. It begins with the most urgent one, whose headline is only
// in the title.
func compose(events []fsm.Event) (m webhook.Message, n int) {
	for size := 0; n < len(events); n++ {
		size += len(describe(events[n], true)) + 1
		if n > 0 && size > maxMessage {
			break
		}
	}
	lead := slices.MaxFunc(events[:n], func(a, b fsm.Event) int { return cmp.Compare(urgencies[a.Severity], urgencies[b.Severity]) })
	m.Title, _ = headline(lead)
	m.Text, m.Urgency = describe(lead, false), urgencies[lead.Severity]
	for _, e := range events[:n] {
		if e.Number != lead.Number {
			m.Text += "\n" + describe(e, true)
		}
	}
	if n > 1 {
		m.Title += fmt.Sprintf(", and %d more", n-1)
	}
	return m, n
}

// headline returns the short sentence that states the fault of an event, and the rest of what the event says. If Why
// begins with the same subject as What, its first sentence restates the fault with figures, and replaces What.
func headline(e fsm.Event) (fault, rest string) {
	if e.Severity == fsm.Resolved {
		return oneLine(e.What, maxHeadline), e.Why
	}
	if fault, rest = cutStatement(e.Why); subjectOf(fault) == subjectOf(e.What) && len(fault) <= maxHeadline {
		return oneLine(fault, maxHeadline), rest
	}
	fault, rest = cutStatement(e.What)
	if len(fault) > maxHeadline {
		rest = e.What
	}
	if rest != "" {
		rest += ". "
	}
	return oneLine(fault, maxHeadline), rest + e.Why
}

// statementEnd matches the end of a sentence, or the colon before its details, which may be a raw error.
var statementEnd = regexp.MustCompile(`[.:] `)

// cutStatement splits a text after its first statement.
func cutStatement(text string) (statement, rest string) {
	if end := statementEnd.FindStringIndex(text); end != nil {
		return text[:end[0]], text[end[1]:]
	}
	return text, ""
}

// subjectOf returns the first two words of a sentence, such as "drive m1:1".
func subjectOf(sentence string) string {
	words := strings.Fields(sentence)
	return strings.Join(words[:min(len(words), 2)], " ")
}

// describe returns an event's lines of a message: its time, the fault if wanted, the effect, and as many steps as fit.
func describe(e fsm.Event, withFault bool) string {
	text := fmt.Sprintf("%s %s", time.UnixMicro(int64(e.Time)).UTC().Format("Jan 2 15:04:05 UTC"), e.Severity)
	fault, effect := headline(e)
	if withFault {
		text += ": " + fault
	}
	if e.Severity == fsm.Resolved {
		text += " (" + oneLine(effect, maxHeadline) + ")"
	}
	if e.Count > 1 {
		text += ", " + english.Plural(e.Count, "time", "")
	}
	if e.Severity != fsm.Resolved {
		text += "\n" + oneLine(effect, 600)
	}
	const more = "\n- for the other steps: localsnap doctor"
	for _, step := range strings.FieldsFunc(e.Do, func(r rune) bool { return r == '\n' }) {
		line := "\n- " + oneLine(step, maxMessage)
		if len(text)+len(line)+len(more) > maxMessage {
			return text + more
		}
		text += line
	}
	return text
}

// oneLine returns text without line breaks, cut to a number of bytes.
func oneLine(text string, limit int) string {
	text = strings.ReplaceAll(text, "\n", " ")
	return strings.ToValidUTF8(text[:min(len(text), limit)], "")
}
