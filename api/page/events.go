package page

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
)

var eventColumns = columns[client.Event]{
	text: func(e client.Event) []string { return []string{e.Severity, e.What, e.Why} },
}

// events returns the events that need attention, and then the others. Both are newest first.
func (v *visitor) events(ctx context.Context) ([]client.Event, error) {
	var open, others []client.Event
	for e, err := range client.All(func(page client.Page) ([]client.Event, error) {
		reply, err := v.api.ListEvents(ctx, client.ListEventsRequest{Page: page})
		return reply.Events, err
	}) {
		switch {
		case err != nil:
			return nil, err
		case e.NeedsAttention():
			open = append(open, e)
		default:
			others = append(others, e)
		}
	}
	return append(open, others...), nil
}

// withoutRepetition returns e for display. The event of a finding has a title without figures, and its reason begins with
// the same statement with figures. That statement then replaces the title.
func withoutRepetition(e client.Event) client.Event {
	if clauses := endOfClause.Split(e.Why, 2); len(clauses) == 2 && restates(clauses[0], e.What) {
		e.What, e.Why = clauses[0], clauses[1]
	}
	return e
}

// restates reports whether a statement begins with the same two words as a title, such as "drive m1:1", or
// contains all of its words.
func restates(statement, title string) bool {
	words, wanted := strings.Fields(statement), strings.Fields(title)
	if min(len(words), len(wanted)) < 2 {
		return false
	}
	missing := func(word string) bool { return !slices.Contains(words, word) }
	return slices.Equal(words[:2], wanted[:2]) || !slices.ContainsFunc(wanted, missing)
}

// eventsView is the data of the list of events.
type eventsView struct {
	List      *listing
	Rows      []client.Event
	OfVolumes bool // the rows are the notes about changes of volumes, instead of all other events
	NoWebhook bool
}

// events lists the events. The notes about changes of volumes have a tab of their own, because CI jobs can leave thousands.
func (p *page) events(w http.ResponseWriter, r *http.Request, v *visitor) {
	l, columns := newListing(r), eventColumns
	ofVolumes := r.FormValue("of") == "volumes"
	if ofVolumes {
		l.Fixed = []string{"of", "volumes"}
		columns.hidden = func(e client.Event) bool { return !e.VolumeNote }
	} else {
		severity := l.addFilter(r, "severity", "Severity", "All severities",
			option{"problem", "Problems"}, option{"warning", "Warnings"}, option{"resolved", "Resolved"}, option{"note", "Notes"})
		columns.hidden = func(e client.Event) bool { return e.VolumeNote || !severity.admits(e.Severity) }
	}

	events, err := v.events(r.Context())
	if err == nil {
		events, err = columns.arrange(l, each(events))
	}
	if err != nil {
		p.fail(w, r, v, err)
		return
	}

	body := eventsView{List: l, Rows: events, OfVolumes: ofVolumes}
	if set, err := v.notifications(r.Context()); err == nil { // a read-only visitor can neither query nor set them
		body.NoWebhook = !set.Webhook
	}
	p.show(w, r, http.StatusOK, "events", view{Title: "Events", At: l.At, Visitor: v, Body: body})
}
