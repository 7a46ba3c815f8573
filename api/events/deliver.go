package events

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/internal/webhook"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// maxRetryPause bounds the backoff after failed deliveries.
	maxRetryPause = time.Minute
	// An event that has occurred more than maxPrompt times waits until repeatPause after the last message.
	maxPrompt   = 2
	repeatPause = 5 * time.Minute
)

// deliver sends the undelivered events while this server is the leader.
func (w *Watcher) deliver(ctx context.Context) {
	var sent time.Time
	delays := sleep.Backoff{Min: period, Max: maxRetryPause}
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
		w.record(&w.delivery, err)
		if err == nil {
			delays.Reset()
		}
		w.pause(ctx, url, retryAfter(err))
	}
}

// retryAfter returns the pause that the receiver has asked for with err, if any.
func retryAfter(err error) time.Duration {
	if status, ok := errors.AsType[*webhook.StatusError](err); ok {
		return status.RetryAfter
	}
	return 0
}

// pause waits for d, or until the webhook is no longer url.
func (w *Watcher) pause(ctx context.Context, url string, d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end) && sleep.For(ctx, min(period, time.Until(end))) == nil; {
		if current, _ := w.undelivered(); current != url {
			return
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
	m, n := compose(events)
	if err := w.post(ctx, url, m); err != nil {
		return err
	}
	if _, err := w.Metadata.Do(ctx, fsm.RecordDelivery{Number: events[n-1].Number}); err != nil {
		w.Log.Info("cannot record a delivery to the webhook; it will be repeated", "err", err)
	}
	return nil
}

func (w *Watcher) post(ctx context.Context, url string, m webhook.Message) error {
	var settings fsm.Settings
	_ = w.Metadata.ReadLocal(func(s *fsm.State) error { // the server exits if its state stays unreadable
		settings = s.Settings()
		return nil
	})
	m.Title = settings.Sender() + ": " + m.Title
	if w.Page != "" {
		m.Text += "\n" + w.Page
	}
	err := w.send(ctx, url, m)
	if err != nil && ctx.Err() == nil {
		w.Log.Warn("cannot deliver a message; retrying", "err", err)
	}
	return err
}
