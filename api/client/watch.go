package client

import "context"

// GetWatch returns what the leader has observed over time, which package doctor needs besides the
// lists. Only administrators may call it.
func (c *Client) GetWatch(ctx context.Context, r WatchRequest) (WatchReply, error) {
	return get[WatchReply](ctx, c, "GetWatch", r)
}

// WatchRequest is the request of [Client.GetWatch]. It has no parameters.
type WatchRequest struct{}

// WatchReply is the reply of [Client.GetWatch]. Its durations are in microseconds.
type WatchReply struct {
	Reply
	Term         uint64        // how long this leader has been watching
	Observations []Observation `json:",omitempty"` // the values that the leader compares
	Open         []OpenEvent   `json:",omitempty"` // the events whose conditions still hold
	FailingJobs  []FailingJob  `json:",omitempty"` // at most 20 of each kind, oldest first

	// FailingDuties has the leader's background work whose last pass has failed, unless a drive that is down is the cause.
	FailingDuties []FailingDuty `json:",omitempty"`
	// PlainText has the paths of up to 100 volumes with [FileInfo.PlainText], and PlainTextCount counts all of them.
	PlainText      []string `json:",omitempty"`
	PlainTextCount int      `json:",omitempty"`
	// UnfencedVolumes counts the volumes that still wait for their fence after a restore of the metadata.
	UnfencedVolumes int `json:",omitempty"`
	// Restored lists the volumes and snapshots that such a restore has affected.
	Restored RestoreEffects `json:",omitzero"`
	// Unaccepted is set until such a restore is accepted.
	Unaccepted *UnacceptedRestore `json:",omitempty"`

	// DelayedPurges has up to 20 deleted users whose purge waits for an obstacle.
	DelayedPurges []DelayedPurge `json:",omitempty"`

	// Tokens has those that expire within a month or have expired in the last week, earliest first, up to 100.
	Tokens []Token `json:",omitempty"`

	// SuspendedTokens and SuspendedShares count the entries of [Client.ListRestoredAccess].
	SuspendedTokens int `json:",omitempty"`
	SuspendedShares int `json:",omitempty"`

	// Streams has the servers whose data routes have a fault, sorted by ID.
	Streams []ServerStreams `json:",omitempty"`

	// Certificates has the expiry of the certificate at each address that has responded, in microseconds
	// since the Unix epoch.
	Certificates map[string]uint64 `json:",omitempty"`

	DeliveryFailure    string `json:",omitempty"` // why the last message to the webhook failed, if it did
	HeartbeatFailure   string `json:",omitempty"` // why the last call of the heartbeat URL failed, if it did
	HeartbeatSuspended bool   `json:",omitempty"` // the metadata was restored since that URL was set

	// OldFormat is never set.
	OldFormat bool `json:",omitempty"`
}

// Observation is a value that the leader compares at each look. Names and values may change between releases.
type Observation struct {
	Name, Value string // the subject, and its current value
	Age         uint64 // how long it has been the same
	Changed     bool   `json:",omitempty"` // this leader has seen another value before
}

// OpenEvent is an event whose condition still holds.
type OpenEvent struct {
	Key, Severity, What string // the event's identity, its severity and its title
	Age                 uint64 // how long it has been open
}

// FailingJob is a background job on a volume whose last attempt has failed.
type FailingJob struct {
	Job   string // "flatten" or "purge"
	File  string // path of the volume
	Error string // of the last attempt
	Age   uint64 // since the first of its consecutive failures
}

// FailingDuty is a kind of the leader's background work whose last pass has failed.
type FailingDuty struct {
	Duty  string // its name, as in the metrics
	Error string // of the last pass
	Age   uint64 // since the first of its consecutive failures
}

// ServerStreams describes the faults of the routes at which one metadata server serves the content of volumes.
type ServerStreams struct {
	Server string // the ID of the metadata server

	Unreachable []uint64 `json:",omitempty"` // the chunkservers that its streams need, but that it cannot reach
	Detour      string   `json:",omitempty"` // the server to which it therefore passes its streams on

	RefusedUsers []string `json:",omitempty"` // up to 20 whose streams a limit has refused in the last ten minutes
}
