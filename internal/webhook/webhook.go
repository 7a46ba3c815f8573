// Package webhook posts messages to a URL. The URL is a credential, so no error contains any part of it.
package webhook

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/localsnap/localsnap/internal/quote"
)

const (
	// timeout limits one delivery. It is below the deadline of the API request that sends the test message.
	timeout = 7 * time.Second
	maxURL  = 2048
)

var errURL = fmt.Errorf("the webhook's URL must begin with http:// or https://, name a host, and have at most %d bytes", maxURL)

// Check returns an error if address cannot be the URL of a webhook.
func Check(address string) error {
	u, err := url.Parse(address)
	if err != nil || len(address) > maxURL || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" {
		return errURL
	}
	return nil
}

// body suits several receivers at once: Slack shows text, and Gotify and ntfy title and message.
type body struct {
	Text    string `json:"text"`
	Title   string `json:"title"`
	Message string `json:"message"`
}

// markup escapes the characters with which a name could form a link or a mention in Slack.
var markup = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;")

// Send posts one message. It follows no redirect.
func Send(ctx context.Context, address, title, message string) error {
	title, message = quote.Text(title), quote.Text(message)
	content, err := json.Marshal(body{markup.Replace(title + "\n" + message), title, message})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, address, bytes.NewReader(content))
	if err != nil {
		return errURL
	}
	r.Close = true
	r.Header.Set("Content-Type", "application/json")
	if user := r.URL.User; user != nil {
		password, _ := user.Password()
		r.SetBasicAuth(user.Username(), password)
	}
	reply, err := http.DefaultTransport.RoundTrip(r) // an http.Client would put the URL into its errors
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("the webhook did not reply within %v", timeout)
	}
	if err != nil {
		return fmt.Errorf("cannot reach the webhook: %s", cause(err, r.URL))
	}
	defer reply.Body.Close()
	if reply.StatusCode/100 != 2 {
		return fmt.Errorf("the webhook replied with HTTP status %d", reply.StatusCode)
	}
	return nil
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
