package nbd

import (
	"context"
	"errors"
	"strings"
)

// Errors that an Exports or a Device can return or wrap to send the client a specific error
// code.
var (
	ErrInvalid       = errors.New("nbd: invalid request")
	ErrReadOnly      = errors.New("nbd: export is read-only")
	ErrNoSpace       = errors.New("nbd: no space left")
	ErrShutdown      = errors.New("nbd: server is shutting down")
	ErrUnknownExport = errors.New("nbd: no such export")
	ErrBusy          = errors.New("nbd: export is busy")
	ErrForbidden     = errors.New("nbd: export is not for this client")
)

// verdict maps an error to the error number for a request and the reply type for an option.
type verdict struct {
	err    error
	errno  uint32
	option uint32
}

// verdicts is searched in order. otherwise applies to errors that match no entry.
var (
	verdicts = []verdict{
		{ErrInvalid, errnoInvalid, repErrInvalid},
		{ErrReadOnly, errnoPermission, repErrPolicy},
		{ErrNoSpace, errnoNoSpace, repErrPolicy},
		{ErrShutdown, errnoShutdown, repErrShutdown},
		{ErrUnknownExport, errnoIO, repErrUnknown},
		{ErrBusy, errnoIO, repErrPolicy},
		{ErrForbidden, errnoPermission, repErrPolicy},
		{errFull, errnoIO, repErrPolicy},
		{context.Canceled, errnoShutdown, repErrShutdown}, // the connection is ending
		{context.DeadlineExceeded, errnoIO, repErrShutdown},
	}
	otherwise = verdict{nil, errnoIO, repErrUnknown}
)

func classify(err error) verdict {
	for _, v := range verdicts {
		if errors.Is(err, v.err) {
			return v
		}
	}
	return otherwise
}

// message returns an error's text, truncated to maxMessage and valid as UTF-8.
func message(err error) string {
	s := err.Error()
	return strings.ToValidUTF8(s[:min(len(s), maxMessage)], "")
}
