package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

type eventsCmd struct {
	access `embed:""`
	Limit  uint64 `default:"50" placeholder:"N" help:"Number of events to print; 0 prints all. Default: ${default}."`
}

func (*eventsCmd) Help() string {
	return `Prints the newest last. The cluster keeps 1,000 events, and merges those that repeat within an hour. OPEN marks the
conditions that still hold.`
}

func (c *eventsCmd) Run(ctx context.Context, a *access) error {
	events, err := collect(window{Limit: c.Limit}, func(p client.Page) ([]client.Event, error) {
		reply, err := get(ctx, a, a.api.ListEvents, client.ListEventsRequest{Page: p})
		return reply.Events, err
	})
	if err != nil {
		return err
	}
	slices.Reverse(events)
	return a.show(events, func(w io.Writer) error {
		return table(w, "TIME\tSEVERITY\tOPEN\tCOUNT\tEVENT\tREASON", len(events), func(i int) row {
			e, open := events[i], "-"
			if e.Open {
				open = "yes"
			}
			return row{timeText(e.Time), e.Severity, open, e.Count, e.What, e.Why}
		})
	})
}

type notifyCmd struct {
	access `embed:""`

	Set    notifySet    `cmd:"" help:"Send a test message to a URL, and then new problems and their resolutions."`
	Show   notifyShow   `cmd:"" help:"Print the webhook's URL."`
	Remove notifyRemove `cmd:"" help:"Stop sending messages."`
}

type notifySet struct {
	URL string `arg:"" optional:"" name:"url" help:"URL of the webhook. Default: read it from the standard input, where other users cannot see it."`
}

func (*notifySet) Help() string {
	return `The leader posts JSON with the fields text, title and message. If the test message fails, nothing changes. The URL is
stored in the metadata and its backups. docs/operate/monitoring.md has the URLs for Slack, Gotify and ntfy.`
}

func (c *notifySet) Run(ctx context.Context, a *access) error {
	if c.URL == "" {
		text, err := readInput(ctx, a.err, "the webhook's URL")
		if err != nil {
			return err
		}
		c.URL = strings.TrimSpace(string(text))
	}
	if err := tell(ctx, a, a.api.SetWebhook, client.SetWebhookRequest{URL: c.URL}); err != nil {
		return err
	}
	return a.say(struct{}{}, "set the webhook, which has accepted a test message")
}

type notifyShow struct{}

func (*notifyShow) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.GetWebhook, client.WebhookRequest{})
	if err != nil {
		return err
	}
	if reply.URL == "" {
		return a.say(reply, "there is no webhook")
	}
	return a.say(reply, "%s\n%s undelivered", reply.URL, english.Plural(reply.Undelivered, "event is", "events are"))
}

type notifyRemove struct{}

func (*notifyRemove) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.RemoveWebhook, client.WebhookRequest{}); err != nil {
		return err
	}
	return a.say(struct{}{}, "the cluster now has no webhook")
}

// reportTimeout limits the report of a failed backup, whose cause may be an unreachable cluster.
const reportTimeout = 3 * time.Second

// reportBackupFailure records an event, if the cluster responds and supports that. The command
// prints the failure in any case.
func (a *access) reportBackupFailure(ctx context.Context, of string, failure error) {
	reason := fmt.Sprintf("%.200s: %.800s", of, strings.ReplaceAll(errorText(failure), "\n", "; "))
	_ = tell(ctx, a.within(reportTimeout), a.api.RecordBackupFailure, client.BackupFailureRequest{User: a.User, Reason: reason})
}
