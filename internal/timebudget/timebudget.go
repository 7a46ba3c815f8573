// Package timebudget has the times that must fit into the deadline of one API request. A request outlasts the failure
// of a machine only if the cluster notices that failure, recovers from it and commits the request's command in time:
//
//  1. The leader's machine fails, with its drives and its gateway.
//  2. After an [election], another server leads. It counts the silence of drives and gateways from then on.
//  3. After [Patience], the copysets continue without the machine's drives. Purges and fences succeed again.
//  4. After [WriterLease] and a [LeaseReview], the leader fences the writers of the machine's gateway.
//  5. [CommitTime] before the end of its [Request] time, a request stops waiting.
//
// TestOrder holds these relations. They leave room for only one election, so a split vote can fail a request that
// waits for a fence. The leases and Patience protect data and healthy machines, so never shorten them to make a
// request fit.
package timebudget

import (
	"context"
	"time"
)

// The times of a request.
const (
	// Request is the deadline of an API request.
	Request = 10 * time.Second
	// CommitTime is the end of a request's time. No wait uses it, so that the command can commit and the reply can
	// reach the client.
	CommitTime = Request / 20
	// Disconnect is how long a request waits for a client that is attached through a healthy gateway. That client may
	// just be closing the volume.
	Disconnect = 2 * time.Second
	// LongWait is the age from which a wait counts toward [MaxLongWaits].
	LongWait = time.Second
)

// The times in which the metadata servers notice a failure.
const (
	// ElectionTimeout is how long a follower waits for its leader, and a leader for its quorum. A busy machine can
	// stall a process for most of a second, and that must not depose a leader.
	ElectionTimeout = time.Second
	// election is the usual longest time from the failure of a leader until another server leads.
	election = 3 * ElectionTimeout
	// StalledLeader is how long a quorum waits for the leader's disk before that leader gives way.
	StalledLeader = 5 * MemberTimeout
	// MemberTimeout is how long a server waits for a reply of another one, if it can repeat the question or do without
	// the reply. The servers' other waits are multiples or fractions of it.
	MemberTimeout = 400 * time.Millisecond

	// PulsePeriod is the time between two questions of a server to the leader.
	PulsePeriod = 250 * time.Millisecond
	// PulseTimeout is how long a server may lack the leader's answers before it hands requests back to the load balancer.
	PulseTimeout = 2*ElectionTimeout + PulsePeriod
)

// The times in which the leader notices the failure of a drive or a gateway.
const (
	// DriveHeartbeat is the time between two heartbeats of a chunkserver.
	DriveHeartbeat = 500 * time.Millisecond
	// Patience is how long a chunkserver may be silent before its copysets continue without it.
	Patience = 4 * DriveHeartbeat

	// GatewayHeartbeat is the time between two heartbeats of a gateway.
	GatewayHeartbeat = time.Second
	// LateGateway is the silence after which a gateway's word about its clients is no longer current.
	LateGateway = GatewayHeartbeat * 3 / 2
	// WriterLease is how long a silent gateway keeps its writable attachments.
	WriterLease = 5 * GatewayHeartbeat
	// ReaderLease is how long a silent gateway keeps its read-only attachments. It is the one time that does not fit
	// into a request.
	ReaderLease = 10 * GatewayHeartbeat
	// LeaseReview is the time between two of the leader's searches for expired leases.
	LeaseReview = time.Second
)

const (
	// MaxRequests is the default limit of a server's requests in flight.
	MaxRequests = 512
	// MaxLongWaits bounds the requests on the leader that have waited for [LongWait], whatever they wait for. The
	// other half of MaxRequests remains for the requests that need not wait.
	MaxLongWaits = MaxRequests / 2
)

// ForWait returns a context for a wait within a request. It ends shortly before the deadline of ctx, with the cause
// timedOut. If ctx has no deadline, the wait gets as much time as in a new request.
func ForWait(ctx context.Context, timedOut error) (context.Context, context.CancelFunc) {
	left := Request
	if deadline, bounded := ctx.Deadline(); bounded {
		left = time.Until(deadline)
	}

	reserved := min(CommitTime, left/4) // most waits are brief, so a request with little time left may still try
	return context.WithTimeoutCause(ctx, left-reserved, timedOut)
}

// A WaitError ends a request that cannot wait for the cluster any longer. The request has had no effect, and may
// succeed later.
type WaitError struct {
	Detail string // what the request has waited for, for the user
	Err    error  // optional
}

func (e *WaitError) Error() string { return e.Detail }
func (e *WaitError) Unwrap() error { return e.Err }
