package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

type eventsCmd struct {
	access `embed:""`
	Limit  uint64 `default:"50" placeholder:"N" help:"Number of events to print; 0 prints all. Default: ${default}."`

	NoVolumeNotes bool `help:"Omit the notes about changes of volumes, such as deletions. They then do not count toward --limit."`
}

func (*eventsCmd) Help() string {
	return `Prints the newest last. The cluster keeps 1,000 events, and merges those that repeat within an hour. OPEN marks the
conditions that still hold. Open problems and warnings, and each user's last failed backup of the week, are printed
even if they are beyond --limit.`
}

func (c *eventsCmd) Run(ctx context.Context, a *access) error {
	events, err := collect(window{}, func(p client.Page) ([]client.Event, error) {
		reply, err := get(ctx, a, a.api.ListEvents, client.ListEventsRequest{Page: p})
		return reply.Events, err
	})
	if err != nil {
		return err
	}
	if c.NoVolumeNotes {
		events = slices.DeleteFunc(events, func(e client.Event) bool { return e.VolumeNote })
	}
	if c.Limit > 0 && c.Limit < uint64(len(events)) {
		older := slices.DeleteFunc(events[c.Limit:], func(e client.Event) bool { return !e.NeedsAttention() })
		events = events[:c.Limit+uint64(len(older))]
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

	Set    notifySet    `cmd:"" help:"Set the webhook for problems and their resolutions, or the heartbeat URL." example:"https://chat.example/hook"`
	Show   notifyShow   `cmd:"" help:"Print the URLs of the webhook and the heartbeat." example:""`
	Remove notifyRemove `cmd:"" help:"Stop sending messages, or heartbeats." example:"--heartbeat"`
}

type notifySet struct {
	URL       string  `arg:"" optional:"" name:"url" help:"URL of the webhook. Default, without --heartbeat: read it from the standard input, where other users cannot see it."`
	Heartbeat *string `placeholder:"URL" help:"Have the leader call this URL every 30 s, so that a monitor notices a dead cluster. With -, read it from the standard input."`
}

func (*notifySet) Help() string {
	return `The leader posts JSON with the fields text, title and message to the webhook, and sends GET to the heartbeat URL. A URL
is stored only if a first request to it succeeds, and setting one leaves the other unchanged. Both are stored in the
metadata and its backups. docs/operate/monitoring.md has the URLs for Slack, Discord, Gotify and ntfy.`
}

func (c *notifySet) Run(ctx context.Context, a *access) error {
	var done []string
	if c.URL != "" || c.Heartbeat == nil {
		if err := a.setURL(ctx, a.api.SetWebhook, cmp.Or(c.URL, "-"), "the webhook's URL"); err != nil {
			return err
		}
		done = append(done, "the webhook, which has accepted a test message")
	}
	if c.Heartbeat != nil {
		err := a.setURL(ctx, a.api.SetHeartbeat, *c.Heartbeat, "the heartbeat URL")
		if err != nil && len(done) > 0 {
			return fmt.Errorf("set the webhook, but not the heartbeat: %w", err)
		}
		if err != nil {
			return err
		}
		done = append(done, "the heartbeat URL, which has accepted a first call")
	}
	return a.say(struct{}{}, "set %s", strings.Join(done, ", and "))
}

// setURL sends a secret URL, which it reads from the standard input if it is "-".
func (a *access) setURL(ctx context.Context, set func(context.Context, client.SetWebhookRequest) error, url, name string) error {
	if url == "-" {
		text, err := readInput(ctx, a.err, name)
		if err != nil {
			return err
		}
		url = strings.TrimSpace(string(text))
	}
	return tell(ctx, a, set, client.SetWebhookRequest{URL: url})
}

type notifyShow struct{}

func (*notifyShow) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.GetWebhook, client.WebhookRequest{})
	if err != nil {
		return err
	}
	return a.show(reply, func(w io.Writer) error {
		lines := []string{"there is no webhook"}
		if reply.URL != "" {
			lines = []string{plain(reply.URL), english.Plural(reply.Undelivered, "event is", "events are") + " undelivered"}
		}
		if reply.Heartbeat != "" {
			lines = append(lines, "heartbeat: "+plain(reply.Heartbeat))
		}
		if reply.HeartbeatSuspended {
			lines = append(lines, "the heartbeat is suspended, because the cluster was restored: set it again to resume it")
		}
		_, err := fmt.Fprintln(w, strings.Join(lines, "\n"))
		return err
	})
}

type notifyRemove struct {
	Heartbeat bool `help:"Remove the heartbeat URL instead of the webhook."`
}

func (c *notifyRemove) Run(ctx context.Context, a *access) error {
	remove, name := a.api.RemoveWebhook, "webhook"
	if c.Heartbeat {
		remove, name = a.api.RemoveHeartbeat, "heartbeat URL"
	}
	if err := tell(ctx, a, remove, client.WebhookRequest{}); err != nil {
		return err
	}
	return a.say(struct{}{}, "the cluster now has no %s", name)
}

// reportTimeout limits the report of a failed backup, whose cause may be an unreachable cluster.
const reportTimeout = 3 * time.Second

// reportBackupFailure records an event, if the cluster responds and supports that. The command
// prints the failure in any case.
func (a *access) reportBackupFailure(ctx context.Context, of, repository string, failure error) {
	allowed, _ := allowedHere(repository, slog.New(slog.DiscardHandler))
	reason := allowed.Report(of, 200) + ": " + allowed.Report(errorText(failure), 800)
	_ = tell(ctx, a.within(reportTimeout), a.api.RecordBackupFailure, client.BackupFailureRequest{User: a.User, Reason: reason})
}
