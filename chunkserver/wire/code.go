package wire

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Code is the wire representation of an error. Values are never reused.
type Code uint16

const (
	codeOK          Code = 0
	codeInternal    Code = 1
	codeInvalid     Code = 2
	codeStaleEpoch  Code = 3
	codeNotReady    Code = 4
	codeFenced      Code = 5
	codeNoSpace     Code = 6
	codeDamaged     Code = 7
	codeStopped     Code = 8
	codeNotLeader   Code = 9
	codeNotExist    Code = 10
	codeOccupied    Code = 11
	codeReadOnly    Code = 12
	codeForeign     Code = 13
	codeUnavailable Code = 14
	codeChanged     Code = 15
	codeDuplicate   Code = 16
	codeRolledBack  Code = 17
	codePaired      Code = 18
)

// Control-plane errors. The data-plane errors are in package chunk.
var (
	// ErrNotLeader means that the server is not the leader. The error may name the leader.
	ErrNotLeader = errors.New("not the metadata leader")
	// ErrNotExist means that the volume or snapshot does not exist.
	ErrNotExist = errors.New("no such volume or snapshot")
	// ErrOccupied means that another attachment conflicts with the request.
	ErrOccupied = errors.New("volume is attached elsewhere")
	// ErrReadOnly means that write access was requested to a read-only export.
	ErrReadOnly = errors.New("read-only")
	// ErrChanged means that the volume was modified after the client lost its attachment.
	ErrChanged = errors.New("changed since its client lost it")
	// ErrForeign means that the peer belongs to another cluster.
	ErrForeign = errors.New("belongs to another cluster")
	// ErrDuplicate means that another live process has registered the same store.
	ErrDuplicate = errors.New("duplicate chunkserver")
	// ErrRolledBack means that a process has less data than it has reported, so its machine was
	// rolled back together with its memory.
	ErrRolledBack = errors.New("the chunkserver was rolled back")
	// ErrPaired is the reply to an idle Open of a paired disk.
	ErrPaired = errors.New("the disk is paired, and attaches at its next request")
	// ErrUnavailable is a temporary failure. The caller may retry.
	ErrUnavailable = errors.New("unavailable at present")
)

// codes maps between errors and codes.
var codes = []struct {
	code Code
	err  error
}{
	{codeInvalid, chunk.ErrInvalid},
	{codeStaleEpoch, chunk.ErrStaleEpoch},
	{codeNotReady, chunk.ErrNotReady},
	{codeFenced, chunk.ErrFenced},
	{codeNoSpace, chunk.ErrNoSpace},
	{codeDamaged, chunk.ErrDamaged},
	{codeStopped, chunk.ErrStopped},
	{codeNotLeader, ErrNotLeader},
	{codeNotExist, ErrNotExist},
	{codeOccupied, ErrOccupied},
	{codeReadOnly, ErrReadOnly},
	{codeForeign, ErrForeign},
	{codeChanged, ErrChanged},
	{codeDuplicate, ErrDuplicate},
	{codeRolledBack, ErrRolledBack},
	{codePaired, ErrPaired},
	{codeUnavailable, ErrUnavailable},
	{codeUnavailable, context.DeadlineExceeded},
	{codeUnavailable, context.Canceled},
}

// codeOf returns the code of an error, or codeInternal if it is not in the table.
func codeOf(err error) Code {
	if err == nil {
		return codeOK
	}
	for _, row := range codes {
		if errors.Is(err, row.err) {
			return row.code
		}
	}
	return codeInternal
}

// NotLeader returns an ErrNotLeader that carries the leader's control address, which is empty if it
// is unknown.
func NotLeader(leader string) error { return notLeader(leader) }

type notLeader string

func (e notLeader) Error() string        { return string(e) }
func (e notLeader) Is(target error) bool { return target == ErrNotLeader }

// leaderOf returns the address in a peer's NotLeader error, or "".
func leaderOf(err error) string {
	var remote *remoteError
	if errors.Is(err, ErrNotLeader) && errors.As(err, &remote) {
		return remote.Text
	}
	return ""
}

// StaleEpoch returns a chunk.ErrStaleEpoch that carries the newer configuration.
func StaleEpoch(next chunk.Copyset) error {
	text, err := json.Marshal(next)
	if err != nil {
		panic(fmt.Sprintf("wire: encode a configuration: %v", err)) // cannot fail for plain values
	}
	return staleEpoch(text)
}

type staleEpoch string

func (e staleEpoch) Error() string        { return string(e) }
func (e staleEpoch) Is(target error) bool { return target == chunk.ErrStaleEpoch }

// SuccessorOf returns the configuration in a peer's StaleEpoch error.
func SuccessorOf(err error) (next chunk.Copyset, ok bool) {
	var remote *remoteError
	if errors.Is(err, chunk.ErrStaleEpoch) && errors.As(err, &remote) {
		ok = json.Unmarshal([]byte(remote.Text), &next) == nil
	}
	return next, ok
}

// remoteError is an error returned by a peer. It wraps the error that its code stands for, or
// nothing if the code is internal or unknown.
type remoteError struct {
	Text string // the peer's message
	is   error
}

func (e *remoteError) Error() string {
	switch {
	case e.is == ErrNotLeader && e.Text == "":
		return "peer: not the metadata leader, and no leader is known"
	case e.is == ErrNotLeader:
		return "peer: not the metadata leader, which is at " + e.Text
	case e.is == chunk.ErrStaleEpoch:
		return "peer: " + e.is.Error()
	}
	return "peer: " + e.Text
}

func (e *remoteError) Unwrap() error { return e.is }

// errorOf is the inverse of codeOf, and keeps the peer's message.
func errorOf(code Code, text []byte) error {
	for _, row := range codes {
		if row.code == code {
			return &remoteError{string(text), row.err}
		}
	}
	if code == codeInternal {
		return &remoteError{string(text), nil}
	}
	return &remoteError{fmt.Sprintf("unknown code %d: %s", code, text), nil}
}
