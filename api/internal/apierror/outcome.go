package apierror

import (
	"context"
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// noEffectText ends the detail of an attempt that has changed nothing. It speaks only of that attempt, because a
// server cannot know whether the client has sent the request before.
const noEffectText = "this attempt had no effect"

// noEffectError marks a failure with code -4 whose attempt has changed nothing, and never will.
type noEffectError struct{ error }

func (e noEffectError) Unwrap() error { return e.error }

// NoEffect returns a failure with code -4 for an attempt that has changed nothing.
func NoEffect(format string, args ...any) error {
	return MarkNoEffect(New(client.Stopped, "%s; %s", fmt.Sprintf(format, args...), noEffectText))
}

// MarkNoEffect restores the mark of [NoEffect] on a failure that another server has sent.
func MarkNoEffect(failure *client.Error) error { return noEffectError{failure} }

// HadNoEffect reports whether err has code -4, and its attempt has changed nothing.
func HadNoEffect(err error) bool {
	_, marked := errors.AsType[noEffectError](err)
	_, waited := errors.AsType[*timebudget.WaitError](err)
	return marked || waited || errors.Is(err, cluster.ErrBusy) || errors.Is(err, fsm.ErrUnaccepted)
}

// IsInterruption reports whether an attempt has ended without a result, because of a timeout or a change of leader.
func IsInterruption(err error) bool {
	return errors.Is(err, cluster.ErrUnknown) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
}

// AfterUnknownOutcome returns the failure of a request whose last attempt has ended with err, which may be nil, and
// whose earlier attempts may have taken effect.
func AfterUnknownOutcome(err error) error {
	if !HadNoEffect(err) || client.IsSuspended(err) { // the suspension has refused the earlier attempts too
		return err
	}
	return New(client.Stopped, "%s, but an earlier one may have taken effect", From(err).Detail)
}

// IsOutdated reports whether err refuses a request that is older than the cluster's receipts.
func IsOutdated(err error) bool {
	refusal, refused := errors.AsType[*fsm.Error](err)
	return refused && refusal.Kind == fsm.Outdated
}
