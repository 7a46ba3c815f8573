package client

import "context"

// ListEvents returns a page of the cluster's retained events, newest first. Only administrators may
// call it.
func (c *Client) ListEvents(ctx context.Context, r ListEventsRequest) (EventsReply, error) {
	return get[EventsReply](ctx, c, "ListEvents", r)
}

// SetWebhook sends a test message to a URL and, if that succeeds, makes it the receiver of problems
// and their resolutions. Only administrators may call it.
func (c *Client) SetWebhook(ctx context.Context, r SetWebhookRequest) error {
	return c.do(ctx, "SetWebhook", r, &Reply{})
}

// RemoveWebhook stops the messages. Only administrators may call it.
func (c *Client) RemoveWebhook(ctx context.Context, r WebhookRequest) error {
	return c.do(ctx, "RemoveWebhook", r, &Reply{})
}

// GetWebhook returns the receiver of messages. Only administrators may call it.
func (c *Client) GetWebhook(ctx context.Context, r WebhookRequest) (WebhookReply, error) {
	return get[WebhookReply](ctx, c, "GetWebhook", r)
}

// SetHeartbeat calls a URL and, if that succeeds, makes the leader call it every 30 s. A monitor at that
// URL then notices a dead cluster. Only administrators may call it.
func (c *Client) SetHeartbeat(ctx context.Context, r SetWebhookRequest) error {
	return c.do(ctx, "SetHeartbeat", r, &Reply{})
}

// RemoveHeartbeat stops those calls. Only administrators may call it.
func (c *Client) RemoveHeartbeat(ctx context.Context, r WebhookRequest) error {
	return c.do(ctx, "RemoveHeartbeat", r, &Reply{})
}

// RecordBackupFailure records an event about a backup that has failed.
func (c *Client) RecordBackupFailure(ctx context.Context, r BackupFailureRequest) error {
	return c.do(ctx, "RecordBackupFailure", r, &Reply{})
}

// ListEventsRequest is the request of [Client.ListEvents].
type ListEventsRequest struct {
	Page
}

// EventsReply is the reply of [Client.ListEvents].
type EventsReply struct {
	Reply
	TotalCount int     // length of the whole list, regardless of Limit and Offset
	Events     []Event // the requested page of the events
}

// Event is something that happened to the cluster. Repeats within an hour of each other are merged.
type Event struct {
	Severity  string        // problem, warning, resolved or note; the highest of its occurrences
	What, Why string        // what has happened, and its cause or effect
	Do        string        `json:",omitempty"` // what the operator should do, one step on each line
	Open      bool          // the condition still holds
	Time      uint64        // of the last occurrence, in microseconds since the Unix epoch
	First     uint64        // of the first occurrence
	Count     int           // the number of its occurrences
	Repeats   *EventRepeats `json:",omitempty"` // the times of its occurrences; nil if Count is 1

	// Incident marks a problem of the last week that no event resolves, such as a user's last failed backup.
	Incident bool `json:",omitempty"`
	// VolumeNote marks a note about the change of a volume by a user or by its expiry, such as a deletion.
	VolumeNote bool `json:",omitempty"`
}

// EventRepeats describes the occurrences of a merged event.
type EventRepeats struct {
	Times []uint64 // of the first one and the latest 64, oldest first
}

// NeedsAttention reports whether a list should show the event, however many newer ones there are.
func (e Event) NeedsAttention() bool { return e.Incident || e.Open && e.Severity != "note" }

// SetWebhookRequest is the request of [Client.SetWebhook] and [Client.SetHeartbeat].
type SetWebhookRequest struct {
	URL string // sent in a header, which proxies do not log
}

func (SetWebhookRequest) private() {}

// WebhookRequest is the request of [Client.GetWebhook], [Client.RemoveWebhook] and [Client.RemoveHeartbeat].
// It has no parameters.
type WebhookRequest struct{}

// WebhookReply is the reply of [Client.GetWebhook].
type WebhookReply struct {
	Reply
	URL         string // empty if there is no webhook
	Undelivered int    // events that it has yet to receive

	Heartbeat          string `json:",omitempty"` // the URL that the leader calls every 30 s, if any
	HeartbeatSuspended bool   `json:",omitempty"` // it does not, because the cluster was restored since
}

// BackupFailureRequest is the request of [Client.RecordBackupFailure].
type BackupFailureRequest struct {
	User   string
	Reason string // at most 4096 bytes
}
