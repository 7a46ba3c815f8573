package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// codes maps each kind of fsm error to its API code. The code determines the message and, except
// for a statusError, the HTTP status.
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
}

// refuse returns an error that the API layer detects by itself.
func refuse(code client.Code, format string, args ...any) *client.Error {
	return &client.Error{Code: code, Detail: fmt.Sprintf(format, args...)}
}

// A statusError is a refusal whose HTTP status at /api/ is more specific than its code.
type statusError struct {
	error
	status int
}

func (e statusError) Unwrap() error { return e.error }

// unauthenticated refuses a caller whose credentials are missing or invalid.
func unauthenticated(format string, args ...any) error {
	return statusError{refuse(client.InvalidUser, format, args...), http.StatusUnauthorized}
}

// explain converts any error to an API error. Unexpected errors become Internal.
func explain(err error) *client.Error {
	var known *client.Error
	var refused *fsm.Error
	switch {
	case errors.As(err, &known):
		return known
	case errors.As(err, &refused):
		if code, ok := codes[refused.Kind]; ok {
			return &client.Error{Code: code, Detail: refused.Detail}
		}
	case errors.Is(err, cluster.ErrBusy):
		return refuse(client.Stopped, "%v; nothing was done, and it is safe to retry", cluster.ErrBusy)
	case errors.Is(err, cluster.ErrUnknown), errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return refuse(client.Stopped, "the request timed out or the leader changed; it may have taken effect, and it is safe to retry")
	}
	return &client.Error{Code: client.Internal}
}
