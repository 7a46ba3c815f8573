package inventory

import "time"

// FailingJob is a background job on a volume whose last attempt has failed.
type FailingJob struct {
	Kind   string // "flatten" or "purge"
	Volume string
	Since  time.Time // of the first of its consecutive failures
	Err    error     // the last one
}
