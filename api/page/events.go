package page

import (
	"context"
	"net/http"
	"net/url"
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

// events lists the events, and shows whether there is a webhook.
func (p *page) events(w http.ResponseWriter, r *http.Request, v *visitor) {
	var rows struct {
		Events  []client.Event
		Webhook client.WebhookReply
	}
	l := newListing(r)
	events, err := v.events(r.Context())
	if err == nil {
		rows.Events, err = eventColumns.arrange(l, each(events))
	}
	if err == nil && !v.ReadOnly {
		rows.Webhook, err = v.api.GetWebhook(r.Context(), client.WebhookRequest{})
	}
	p.showList(w, r, v, "Events", l, rows, err)
}

var setWebhookAction = action{
	Title: "Set the webhook", done: "Webhook set. It has accepted a test message.", home: "/events",
	Says:   "The cluster sends a test message now, and then new problems and their resolutions. The URL is stored in the metadata and its backups.",
	Fields: []field{{Name: "URL", Label: "URL", Hint: "It receives JSON with the fields text, title and message, which suits Slack, Gotify and ntfy."}},
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		reply, err := v.api.GetWebhook(ctx, client.WebhookRequest{})
		form.field("URL").Value = reply.URL
		return err
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/events", v.api.SetWebhook(ctx, client.SetWebhookRequest{URL: strings.TrimSpace(form.Get("URL"))})
	},
}

var removeWebhookAction = action{
	Title: "Remove the webhook", Says: "The cluster sends no more messages.", Danger: true, done: "Webhook removed.", home: "/events",
	do: func(ctx context.Context, v *visitor, _ url.Values) (string, error) {
		return "/events", v.api.RemoveWebhook(ctx, client.WebhookRequest{})
	},
}
