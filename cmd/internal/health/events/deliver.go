package events

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/backoff"
	"github.com/localsnap/localsnap/internal/webhook"
)

const (
	// maxRetryPause bounds the backoff after failed deliveries.
	maxRetryPause = time.Minute
	// An event that has occurred more than maxPrompt times waits until repeatPause after the last message.
	maxPrompt   = 2
	repeatPause = 5 * time.Minute
	// maxMessage bounds a message, in bytes, so that the body fits the 4 KiB of ntfy.
	maxMessage = 1200
	// maxLeaderless is how long a server may know no leader before it reports that itself.
	maxLeaderless = time.Minute
)

// deliver sends the undelivered events while this server is the leader.
func (w *Watcher) deliver(ctx context.Context) {
	var sent time.Time
	delays := backoff.Delays{Min: period, Max: maxRetryPause}
	for sleep.For(ctx, delays.Next()) == nil {
		url, events := w.undelivered()
		var err error
		prompt := slices.ContainsFunc(events, func(e fsm.Event) bool { return e.Count <= maxPrompt })
		if w.leads() && (prompt || len(events) > 0 && time.Since(sent) >= repeatPause) {
			err = w.sendEvents(ctx, url, events)
			if err == nil {
				sent = time.Now()
			}
		}
		w.setFailure(err)
		if err == nil {
			delays.Reset()
		}
	}
}

// undelivered returns the webhook's URL and its pending events. Both are empty if the state is unreadable.
func (w *Watcher) undelivered() (url string, events []fsm.Event) {
	_ = w.Metadata.ReadLocal(func(s *fsm.State) error { // the server exits if its state stays unreadable
		url, events = s.Webhook().URL, s.Undelivered()
		return nil
	})
	return url, events
}

// sendEvents sends as many of events as fit one message, and records that.
func (w *Watcher) sendEvents(ctx context.Context, url string, events []fsm.Event) error {
	var lines []string
	size := 0
	for _, e := range events {
		line := fmt.Sprintf("%s %s: %.200s (%.400s)", time.UnixMicro(int64(e.Time)).UTC().Format("Jan 2 15:04:05 UTC"), e.Severity, e.What, e.Why)
		if e.Count > 1 {
			line += ", " + english.Plural(e.Count, "time", "")
		}
		size += len(line)
		if size > maxMessage && len(lines) > 0 {
			break
		}
		lines = append(lines, strings.ReplaceAll(line, "\n", " "))
	}
	title := fmt.Sprintf("%.200s", strings.ReplaceAll(events[0].What, "\n", " "))
	if len(lines) > 1 {
		title += fmt.Sprintf(", and %d more", len(lines)-1)
	}
	if err := w.post(ctx, url, title, strings.Join(lines, "\n")); err != nil {
		return err
	}
	if _, err := w.Metadata.Do(ctx, fsm.RecordDelivery{Number: events[len(lines)-1].Number}); err != nil {
		w.Log.Info("cannot record a delivery to the webhook; it will be repeated", "err", err)
	}
	return nil
}

func (w *Watcher) post(ctx context.Context, url, title, message string) error {
	send := w.send
	if send == nil {
		send = webhook.Send
	}
	err := send(ctx, url, "localsnap: "+title, message)
	if err != nil && ctx.Err() == nil {
		w.Log.Warn("cannot deliver a message; retrying", "err", err)
	}
	return err
}

func (w *Watcher) setFailure(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.failure = err
}

// ofWebhook returns the condition of the deliveries. It is a note, so that it is not delivered itself.
func (w *Watcher) ofWebhook() condition {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failure != nil {
		return condition{key: "webhook", severity: fsm.Note, what: "deliveries to the webhook fail", why: w.failure.Error()}
	}
	return condition{key: "webhook", severity: fsm.Resolved, what: "deliveries to the webhook no longer fail"}
}

// watchLeader reports that this server knows no leader, and that it does again. Without a leader no
// event can be recorded, so each server sends these messages itself.
func (w *Watcher) watchLeader(ctx context.Context) {
	led, reported := time.Now(), false
	for sleep.For(ctx, period) == nil {
		_, _, known := w.Metadata.Leader()
		if known {
			led = time.Now()
		}
		leaderless := time.Since(led) >= maxLeaderless
		if leaderless == reported {
			continue
		}
		title, message := "the cluster has a leader again", fmt.Sprintf("Server %s has found a leader.", w.Server)
		if leaderless {
			title = "the cluster has no leader"
			message = fmt.Sprintf("Server %s has seen no leader since %s. Volumes cannot be opened, and there is no failover. Run localsnap doctor.",
				w.Server, led.UTC().Format("Jan 2 15:04:05 UTC"))
		}
		if url, _ := w.undelivered(); url == "" || w.post(ctx, url, title, message) == nil {
			reported = leaderless
		}
	}
}
