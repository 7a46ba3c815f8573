package inventory

import "time"

// FailingJob is a background job on a volume whose last attempt has failed.
type FailingJob struct {
	Kind   string // "flatten" or "purge"
	Volume string
	Since  time.Time // of the first of its consecutive failures
	Err    error     // the last one
}

// A Duty is one kind of background work of the leader, with its figures for the present term.
type Duty struct {
	Name             string
	Passes, Failures uint64
	Busy             time.Duration // the duration of all passes, including their waits

	// These are zero unless the last pass has failed, for another reason than a drive that is down.
	FailingSince time.Time // of the first of its consecutive failures
	Err          error     // the last one
}

// ServerDamage is the reason why a metadata server cannot use its directory. client.ServerDamage documents the fields.
type ServerDamage struct {
	Server, Address string
	Dir             string
	File            string `json:",omitempty"`
	Fault           string
	Stalled         bool   `json:",omitempty"`
	Entry           uint64 `json:",omitempty"`
	Command         string `json:",omitempty"`
	Replayed        bool   `json:",omitempty"`
	AllVoters       bool   `json:",omitempty"`
}

// A StallError means that a metadata server's disk has not completed an operation in time. The files may be intact.
type StallError struct{ Limit time.Duration }

func (e StallError) Error() string { return "the disk takes longer than " + e.Limit.String() }
