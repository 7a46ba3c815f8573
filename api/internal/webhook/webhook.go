// Package webhook posts messages and heartbeats to a URL. The URL is a credential, so no error contains any part of it.
package webhook

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/localsnap/localsnap/internal/quote"
)

const (
	// timeout limits one delivery. It is below the deadline of the API request that sends the test message.
	timeout = 7 * time.Second
	maxURL  = 2048
	// maxRetryAfter limits the pause that a receiver can ask for.
	maxRetryAfter = 15 * time.Minute
)

var errURL = fmt.Errorf("the URL must begin with http:// or https://, name a host, and have at most %d bytes", maxURL)

// Check returns an error if address cannot be the URL of a webhook.
func Check(address string) error {
	u, err := url.Parse(address)
	if err != nil || len(address) > maxURL || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" {
		return errURL
	}
	return nil
}

// A Message is what the operator reads.
type Message struct {
	Title, Text string
	Urgency     Urgency
}

// Urgency is a priority of Gotify. Its Android app is silent up to 3, and pops up from 8.
type Urgency int

// The urgencies of resolutions, warnings and problems.
const (
	Calm   Urgency = 2
	Normal Urgency = 5
	Urgent Urgency = 8
)

// body suits several receivers at once: Slack shows text, and Gotify and ntfy title and message.
type body struct {
	Text    string `json:"text"`
	Title   string `json:"title"`
	Message string `json:"message"`

	// Priority is only for Gotify. Other receivers have a field of that name with another type or range.
	Priority Urgency `json:"priority,omitempty"`
}

// markup escapes the text with which a name could form a link or a mention in Slack or Discord.
var markup = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;", "@everyone", "@\u200beveryone", "@here", "@\u200bhere")

// discordPath matches the URL of a Discord webhook that expects Discord's own format.
var discordPath = regexp.MustCompile(`^/api(/v\d+)?/webhooks/\d+/[^/]+/?$`)

// Send posts one message. It follows no redirect.
func Send(ctx context.Context, address string, m Message) error {
	u, err := url.Parse(address)
	if err != nil {
		return errURL
	}
	b := body{Title: quote.Text(m.Title), Message: quote.Text(m.Text)}
	b.Text = markup.Replace(b.Title + "\n" + b.Message)
	switch {
	case strings.HasSuffix(u.Path, "/message"):
		b.Priority = m.Urgency
	case discordPath.MatchString(u.Path):
		u = u.JoinPath("slack")
	}
	content, err := json.Marshal(b)
	if err != nil {
		return err
	}
	return request(ctx, "the webhook", http.MethodPost, u.String(), content)
}

// Ping calls the URL of a heartbeat monitor. It follows no redirect.
func Ping(ctx context.Context, address string) error {
	return request(ctx, "the heartbeat URL", http.MethodGet, address, nil)
}

// A StatusError is a reply that reports a failure.
type StatusError struct {
	Receiver   string
	Status     int
	RetryAfter time.Duration // the pause that the receiver asks for, up to 15 minutes; 0 for none
}

func (e *StatusError) Error() string {
	return fmt.Sprintf("%s replied with HTTP status %d", e.Receiver, e.Status)
}

// request sends one request. receiver is its name in errors.
func request(ctx context.Context, receiver, method, address string, content []byte) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, method, address, bytes.NewReader(content))
	if err != nil {
		return errURL
	}
	r.Close = true
	if content != nil {
		r.Header.Set("Content-Type", "application/json")
	}
	if user := r.URL.User; user != nil {
		password, _ := user.Password()
		r.SetBasicAuth(user.Username(), password)
	}
	reply, err := http.DefaultTransport.RoundTrip(r) // an http.Client would put the URL into its errors
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%s did not reply within %v", receiver, timeout)
	}
	if err != nil {
		return fmt.Errorf("cannot reach %s: %s", receiver, cause(err, r.URL))
	}
	defer reply.Body.Close()
	if reply.StatusCode/100 != 2 {
		return &StatusError{receiver, reply.StatusCode, retryAfter(reply.Header.Get("Retry-After"))}
	}
	return nil
}

// retryAfter parses the header of that name, which has seconds or a date.
func retryAfter(header string) time.Duration {
	if seconds, err := strconv.ParseFloat(header, 64); err == nil && seconds > 0 {
		return time.Duration(min(seconds, maxRetryAfter.Seconds()) * float64(time.Second))
	}
	if date, err := http.ParseTime(header); err == nil {
		return min(max(0, time.Until(date)), maxRetryAfter)
	}
	return 0
}

// cause returns the innermost part of err's message, without the host of u.
func cause(err error, u *url.URL) string {
	text := err.Error()
	if strings.Contains(text, `"`) { // quotes the peer, which may have echoed the request
		return "its reply is not valid HTTP"
	}
	parts := strings.Split(text, ": ")
	return strings.ReplaceAll(parts[len(parts)-1], u.Hostname(), "its host")
}
