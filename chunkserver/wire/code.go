package wire

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Code is an error as it crosses a connection. Numbers are never reused.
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
)

// The refusals of the control plane. The refusals of the data plane are in package chunk.
var (
	// ErrNotLeader: ask the metadata server that is named, if one is.
	ErrNotLeader = errors.New("not the metadata leader")
	// ErrNotExist: no such volume or snapshot.
	ErrNotExist = errors.New("no such volume or snapshot")
	// ErrOccupied: another attachment is in the way.
	ErrOccupied = errors.New("volume is attached elsewhere")
	// ErrReadOnly: a writer was asked for and only readers are possible.
	ErrReadOnly = errors.New("read-only")
	// ErrChanged: the volume is not any more as it was left to the client that has lost it.
	ErrChanged = errors.New("changed since its client lost it")
	// ErrForeign: the peer belongs to another cluster.
	ErrForeign = errors.New("belongs to another cluster")
	// ErrDuplicate means that another live process has registered the same store.
	ErrDuplicate = errors.New("duplicate chunkserver")
	// ErrUnavailable: it can't be done at present; try again.
	ErrUnavailable = errors.New("unavailable at present")
)

// codes is the one table between errors and codes.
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
	{codeUnavailable, ErrUnavailable},
	{codeUnavailable, context.DeadlineExceeded},
	{codeUnavailable, context.Canceled},
}

// codeOf finds the code of an error; one that isn't in the table is internal.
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

// NotLeader refuses a session on a server that does not lead and says who
// does: the leader's control address, or nothing if that isn't known.
func NotLeader(leader string) error { return notLeader(leader) }

type notLeader string

func (e notLeader) Error() string        { return string(e) }
func (e notLeader) Is(target error) bool { return target == ErrNotLeader }

// leaderOf returns the address that a refusal by NotLeader names, or "".
func leaderOf(err error) string {
	var remote *remoteError
	if errors.Is(err, ErrNotLeader) && errors.As(err, &remote) {
		return remote.Text
	}
	return ""
}

// StaleEpoch refuses a request made under an epoch that has ended, and says which
// configuration has followed.
func StaleEpoch(next chunk.Copyset) error {
	text, err := json.Marshal(next)
	if err != nil {
		panic(fmt.Sprintf("wire: encode a configuration: %v", err)) // plain values only: can't fail
	}
	return staleEpoch(text)
}

type staleEpoch string

func (e staleEpoch) Error() string        { return string(e) }
func (e staleEpoch) Is(target error) bool { return target == chunk.ErrStaleEpoch }

// SuccessorOf returns the configuration that a refusal by StaleEpoch names.
func SuccessorOf(err error) (next chunk.Copyset, ok bool) {
	var remote *remoteError
	if errors.Is(err, chunk.ErrStaleEpoch) && errors.As(err, &remote) {
		ok = json.Unmarshal([]byte(remote.Text), &next) == nil
	}
	return next, ok
}

// remoteError is a peer's refusal. errors.Is sees the error that its code
// stands for; an internal error of the peer is none of them.
type remoteError struct {
	Text string // the peer's words
	is   error
}

func (e *remoteError) Error() string {
	switch {
	case e.is == ErrNotLeader && e.Text == "":
		return "peer: not the metadata leader, nor does it know one"
	case e.is == ErrNotLeader:
		return "peer: not the metadata leader, which is at " + e.Text
	case e.is == chunk.ErrStaleEpoch:
		return "peer: " + e.is.Error()
	}
	return "peer: " + e.Text
}

func (e *remoteError) Unwrap() error { return e.is }

// errorOf is the inverse of codeOf, with the peer's words.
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
