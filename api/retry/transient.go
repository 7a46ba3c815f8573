package retry

import (
	"net/http"
	"sync"
	"time"
)

// A load balancer can answer a request instead of the API. The API's client and its tunnels then share one rule for a retry.

// notFoundPatience is how long a balancer may answer with 404, as some do while they start or reload.
const notFoundPatience = time.Minute

// A Rule remembers which addresses have answered as the API. The zero value is ready, and safe for concurrent use.
type Rule struct {
	mu       sync.Mutex
	answered map[string]notFound // by server
}

// notFound describes the replies with status 404 since the API's last answer. It is zero if there are none.
type notFound struct{ first, last time.Time }

// Answered records that the API has answered at server.
func (r *Rule) Answered(server string) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.answered == nil {
		r.answered = make(map[string]notFound)
	}
	r.answered[server] = notFound{}
}

// IsTransient reports whether an HTTP status calls for another attempt, regardless of its sender.
func IsTransient(status int) bool {
	overloaded := status == http.StatusRequestTimeout || status == http.StatusTooManyRequests
	return overloaded || status >= http.StatusInternalServerError
}

// Retries reports whether to repeat a request after a reply from server that is not the API's. A 404 from an address
// that has never answered as the API is final, because that address is probably wrong.
func (r *Rule) Retries(server string, status int) bool {
	if status != http.StatusNotFound {
		return IsTransient(status)
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	replies, known := r.answered[server]
	if !known {
		return false
	}

	now := time.Now()
	if now.Sub(replies.last) > notFoundPatience { // the earlier replies, if any, belong to another outage
		replies.first = now
	}
	replies.last = now
	r.answered[server] = replies
	return now.Sub(replies.first) < notFoundPatience
}
