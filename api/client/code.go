package client

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
)

// Code is the result of a request. In JSON it is a string, such as "0" or "-8".
type Code int

// The result codes. Those marked "never sent" exist for compatibility with the original service.
const (
	OK                 Code = 0
	Internal           Code = -1  // unexpected server failure
	InitFailed         Code = -2  // never sent
	StartFailed        Code = -3  // never sent
	Stopped            Code = -4  // the server is stopping, overloaded or without a leader; the request may have taken effect; retry
	BadRequest         Code = -5  // malformed request or unknown action
	TaskExists         Code = -6  // never sent
	InvalidUser        Code = -7  // authentication failed, or the user does not own the object
	NotExist           Code = -8  // no such volume, directory, snapshot, task, reservation or poolset
	InvalidStatus      Code = -9  // a quota or the object's state forbids the action, and no other code applies
	NotAligned         Code = -10 // never sent
	NameMismatch       Code = -11 // the snapshot belongs to another volume
	SnapshotUnfinished Code = -12 // never sent: snapshots complete immediately
	HasError           Code = -13 // never sent: snapshots have no error state
	CancelFinished     Code = -14 // the snapshot is complete or does not exist
	InvalidSnapshot    Code = -15 // the snapshot is being deleted
	SnapshotInUse      Code = -16 // the snapshot has unflattened clones, a hold or a reservation
	TaskRunning        Code = -17 // the task is not finished
	SnapshotLimit      Code = -18 // the volume has the maximum number of snapshots
	Exists             Code = -19 // the name is in use by an object that this request did not create
	TaskFull           Code = -20 // never sent
	NotSupported       Code = -21 // the object or the cluster's version does not support the action
	UnderSnapshot      Code = -22 // the volume has snapshots or unflattened clones
	Occupied           Code = -23 // the volume is attached, reserved or being flattened
	InvalidArgument    Code = -24 // a value is well-formed but not allowed
)

// messages holds the text of code c at index -c. Existing clients compare these strings, so they
// are part of the API contract, misspellings included.
var messages = [...]string{
	"Exec success.",
	"Internal error.",
	"Server init fail.",
	"Server start fail.",
	"Service is stop",
	`BadRequest:"Invalid request."`,
	"Task already exist.",
	"Invalid user.",
	"File not exist.",
	"File status invalid.",
	"Chunk size not aligned.",
	"FileName not match.",
	"Cannot delete unfinished.",
	"Cannot create when has error.",
	"Cannot cancel finished.",
	"Invalid snapshot.",
	"Cannot delete when using.",
	"Cannot clean task unfinished.",
	"Snapshot count reach the limit.",
	"File exist.",
	"Task is full.",
	"not support.",
	"File is under snapshot",
	"File is occuiped",
	"Invalid argument.",
}

// Message returns the fixed text that accompanies the code in a reply, or "" for an unknown code.
func (c Code) Message() string {
	if c > 0 || int(-c) >= len(messages) {
		return ""
	}
	return messages[-c]
}

// HTTPStatus returns the HTTP status of a reply with this code.
func (c Code) HTTPStatus() int {
	switch c {
	case OK:
		return http.StatusOK
	case BadRequest:
		return http.StatusBadRequest
	}
	return http.StatusInternalServerError
}

// MarshalText encodes the code in decimal, so that it is a string in JSON.
func (c Code) MarshalText() ([]byte, error) { return strconv.AppendInt(nil, int64(c), 10), nil }

// UnmarshalText is the inverse of MarshalText. It accepts unknown codes, which a newer server may
// send.
func (c *Code) UnmarshalText(text []byte) error {
	n, err := strconv.Atoi(string(text))
	if err != nil {
		return fmt.Errorf("code %q is not a number", text)
	}
	*c = Code(n)
	return nil
}

// Error is a reply whose code is not [OK].
type Error struct {
	Code      Code
	Message   string // fixed text for Code
	Detail    string // one sentence naming the value and the fault; may be empty
	RequestID string // identifies the request in the servers' logs
	Repeated  bool   // see [IsRepeat]
	Suspended bool   // see [IsSuspended]

	DeletedUser string // see [DeletedUser]
}

func (e *Error) Error() string {
	text := fmt.Sprintf("%s (%d)", e.Message, e.Code)
	if e.Detail != "" {
		text += ": " + e.Detail
	}
	return text
}

// Refused reports whether err is or wraps an [*Error] with the given code.
func Refused(err error, code Code) bool {
	var refused *Error
	return errors.As(err, &refused) && refused.Code == code
}

// IsRepeat reports whether err is or wraps the code [Exists] for a volume, snapshot or clone that an earlier request with
// the same parameters has created. Its content may differ from that of a new one. A caller that never reuses a name
// can treat this as success.
func IsRepeat(err error) bool {
	refusal, refused := errors.AsType[*Error](err)
	return refused && refusal.Repeated
}

// DeletedUser returns the user whose deletion has caused the refusal err, or "". That user is the caller, or the tenant
// for which the caller acts. Its reservations have ended, even if an administrator undoes the deletion.
func DeletedUser(err error) string {
	if refusal, refused := errors.AsType[*Error](err); refused {
		return refusal.DeletedUser
	}
	return ""
}

// IsFinalRefusal reports whether err is or wraps the cluster's decision against a request, which therefore had no effect.
// After any other error, including the codes [Stopped] and [Internal], the request may have taken effect.
func IsFinalRefusal(err error) bool {
	if errors.Is(err, ErrUnknownOutcome) {
		return false
	}
	reply, replied := errors.AsType[*Error](err)
	return replied && reply.Code != Stopped && reply.Code != Internal
}
