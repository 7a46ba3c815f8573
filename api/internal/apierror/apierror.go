// Package apierror gives each failure of a request its code from package client. It creates the refusals that the
// API detects by itself, and translates the errors of packages fsm and cluster.
package apierror

import (
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// codes maps each kind of fsm error to its API code.
var codes = map[fsm.Kind]client.Code{
	fsm.InvalidArgument: client.InvalidArgument,
	fsm.NotExist:        client.NotExist,
	fsm.NotOwner:        client.InvalidUser,
	fsm.Exists:          client.Exists,
	fsm.BadStatus:       client.InvalidStatus,
	fsm.Unsupported:     client.NotSupported,
	fsm.NameMismatch:    client.NameMismatch,
	fsm.InvalidSnapshot: client.InvalidSnapshot,
	fsm.CancelFinished:  client.CancelFinished,
	fsm.SnapshotInUse:   client.SnapshotInUse,
	fsm.SnapshotLimit:   client.SnapshotLimit,
	fsm.UnderSnapshot:   client.UnderSnapshot,
	fsm.Occupied:        client.Occupied,
	fsm.TaskRunning:     client.TaskRunning,
	fsm.Stale:           client.InvalidStatus, // the volume's writer kept changing
	fsm.Reserved:        client.Occupied,
	fsm.OverQuota:       client.InvalidStatus,
	fsm.Outdated:        client.Stopped,
	fsm.Used:            client.Exists,
	fsm.Unverified:      client.Stopped,
	fsm.Unaccepted:      client.Stopped,
}

// New returns an error that the API layer detects by itself.
func New(code client.Code, format string, args ...any) *client.Error {
	return &client.Error{Code: code, Detail: fmt.Sprintf(format, args...)}
}

// unauthenticatedError marks a refusal of the caller's credentials. Its code is that of any other refusal of a
// caller, but /api/ reports it with another HTTP status.
type unauthenticatedError struct{ error }

func (e unauthenticatedError) Unwrap() error { return e.error }

// Unauthenticated refuses a caller whose credentials are missing or invalid.
func Unauthenticated(format string, args ...any) error {
	return unauthenticatedError{New(client.InvalidUser, format, args...)}
}

// CallerDeleted is like [Unauthenticated], for a caller that is being deleted.
func CallerDeleted(user string) error {
	refusal := New(client.InvalidUser, "user %s is disabled, and is being deleted: ask an administrator", user)
	refusal.DeletedUser = user
	return unauthenticatedError{refusal}
}

// IsUnauthenticated reports whether err comes from [Unauthenticated].
func IsUnauthenticated(err error) bool {
	_, found := errors.AsType[unauthenticatedError](err)
	return found
}

// From converts any error to an API error. Unexpected errors become Internal.
func From(err error) *client.Error {
	var known *client.Error
	var refused *fsm.Error
	var waited *timebudget.WaitError
	switch {
	case errors.As(err, &known):
		return known
	case errors.As(err, &waited):
		return New(client.Stopped, "%v: retry, and run localsnap doctor if this lasts; %s", waited, noEffectText)
	case errors.As(err, &refused):
		if code, ok := codes[refused.Kind]; ok {
			return &client.Error{Code: code, Detail: refused.Detail, Repeated: refused.Kind == fsm.Used}
		}
	case errors.Is(err, cluster.ErrBusy):
		return New(client.Stopped, "%v; %s", cluster.ErrBusy, noEffectText)
	case IsInterruption(err), errors.Is(err, cluster.ErrNotLeader):
		return New(client.Stopped, "the request timed out or the leader changed; it may have taken effect, and it is safe to retry")
	}
	return &client.Error{Code: client.Internal}
}
