package job

import (
	"context"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// A job whose disk has failed does not succeed, even if it could have done without a disk. It may have read zeros instead
// of its files, or have ignored an error, and have published the result.

// diskFailed is the exit status with which a holder reports that to run.
const diskFailed Status = 124

// A failedDiskError says that a job's disk has failed before the job has ended.
type failedDiskError struct {
	volume string
	saving Saving
	cause  error
}

func (e failedDiskError) Error() string {
	if e.saving == Discard {
		return fmt.Sprintf("the job may have read wrong data, because the disk of %s has failed: %v", e.volume, e.cause)
	}
	return fmt.Sprintf("cannot save %s, and the job may have read wrong data, because its disk has failed: %v", e.volume, e.cause)
}

// A holderFailure is an error with which the holder exits with the status diskFailed.
type holderFailure struct{ error }

func (holderFailure) Unwrap() error { return diskFailed }

// DiscardIfFailed returns nil if the named disk works. Otherwise it removes that disk, and returns the job's error.
// m has the user, the timeout and the cluster's client, if any.
func (p SavePlan) DiscardIfFailed(ctx context.Context, m *disk.Machine, disks Disks, name string) error {
	cause := disks.DiscardIfFailed(ctx, name)
	if cause == nil {
		return nil
	}

	if m.API != nil {
		p.leaveToNextJob(ctx, m, name)
	}
	return failedDiskError{p.Volume, p.Saving, cause}
}

// checkServed returns the error of a job with a socket whose disk has failed with cause, or whose claim has ended.
// cause may be nil. A cluster that does not reply at once counts as an outage.
func (h *Holder) checkServed(ctx context.Context, c claim, cause error) error {
	if cause == nil {
		ctx, cancel := context.WithTimeout(ctx, briefRequest)
		defer cancel()

		_, err := h.Machine.API.GetReservations(ctx, client.ReservationsRequest{User: h.Machine.User, UUID: c.UUID})
		if !client.Refused(err, client.NotExist) {
			return nil
		}
		cause = fmt.Errorf("the %s has expired or was discarded", c.kind())
	}
	return holderFailure{failedDiskError{h.spec.Volume, Discard, cause}}
}

// HadDisk reports whether dir belongs to a background job that has got a disk at its start.
func HadDisk(dir string) bool {
	terms, apply := readTerms(holdOf(dir))
	return apply && terms.HeldUntil == 0
}
