package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/phrase"
)

// refusalTexts describes each API error code, for replies without a Detail.
var refusalTexts = map[client.Code]string{
	client.Internal:           "internal server error",
	client.InitFailed:         "the server failed to initialize",
	client.StartFailed:        "the server failed to start",
	client.Stopped:            "the server is stopping, overloaded or without a leader",
	client.BadRequest:         "the request is malformed, or the server does not know the action",
	client.TaskExists:         "the task already exists",
	client.InvalidUser:        "permission denied",
	client.NotExist:           "the object does not exist",
	client.InvalidStatus:      "a quota or the object's state does not allow this operation",
	client.NotAligned:         "the size is not a multiple of the chunk size",
	client.NameMismatch:       "the snapshot belongs to another volume",
	client.SnapshotUnfinished: "the snapshot is not complete",
	client.HasError:           "a snapshot of the volume has failed",
	client.CancelFinished:     "the snapshot is complete or does not exist",
	client.InvalidSnapshot:    "the snapshot is being deleted",
	client.SnapshotInUse:      "the snapshot is in use",
	client.TaskRunning:        "the task has not finished",
	client.SnapshotLimit:      "the volume has the maximum number of snapshots",
	client.Exists:             "the name is already in use",
	client.TaskFull:           "too many tasks are running",
	client.NotSupported:       "the object or the cluster's version does not support this operation",
	client.UnderSnapshot:      "the volume has snapshots or unflattened clones",
	client.Occupied:           "the volume is in use",
	client.InvalidArgument:    "invalid argument",
}

// errorText returns the message of err for display. If err wraps an API error, it
// replaces the API's fixed Message, which exists for compatibility and is often
// unclear, with the Detail or a description of the code.
func errorText(err error) string {
	var refused *client.Error
	if !errors.As(err, &refused) {
		return err.Error()
	}
	text := cmp.Or(refused.Detail, refusalTexts[refused.Code], refused.Message)
	if refused.Code == client.BadRequest && strings.Contains(refused.Detail, "unknown action") {
		text = "the metadata servers are older than this command: upgrade them, or use the localsnap of their version"
	}
	return strings.Replace(err.Error(), refused.Error(), text, 1)
}

// withCode appends the numeric code of an API error if the command has --json, whose reader is a program.
func withCode(err error, command *kong.Context) error {
	isJSON := func(f *kong.Flag) bool { return f.Name == "json" && f.Target.Bool() }
	var refused *client.Error
	if errors.As(err, &refused) && slices.ContainsFunc(command.Flags(), isJSON) {
		return fmt.Errorf("%w (%d)", err, refused.Code)
	}
	return err
}

// deletionAdvice returns the next step for a volume whose deletion was refused with client.UnderSnapshot. If the volume
// is also in use, it may be the wrong one, so the advice must not lead to the loss of its snapshots.
func deletionAdvice(detail, path string) string {
	switch {
	case strings.HasSuffix(detail, phrase.AlsoInUse):
		return "see what uses it, and detach it first: localsnap volume show " + argument(path)
	case strings.HasSuffix(detail, phrase.HasClones):
		return "flatten or delete them first: localsnap clone list " + argument(path)
	}
	return "delete its snapshots first: localsnap snapshot list " + argument(path)
}
