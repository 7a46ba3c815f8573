package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// maxNamedVolumes bounds the volumes that a message about last copies names.
const maxNamedVolumes = 5

// A removal is a step that removes replicas from a chunkserver or a pool. The leader keeps those that may
// have the last copy of unreadable data, unless Confirm gives them up.
type removal struct {
	client.DiscardLastCopiesRequest
	what    string // such as "the removal of drive m3:2"
	command string // that takes the step
}

// lastCopies lists the affected volumes and, with Confirm, gives up their last copies. The list is empty if
// the caller's rights do not permit the request.
func (r removal) lastCopies(ctx context.Context, a *access) (client.LastCopiesReply, error) {
	if r.ID == 0 && r.Pool == "" { // a drive without a chunkserver
		return client.LastCopiesReply{}, nil
	}
	reply, err := get(ctx, a, a.api.DiscardLastCopies, r.DiscardLastCopiesRequest)
	if !r.Confirm && client.Refused(err, client.InvalidUser) {
		return client.LastCopiesReply{}, nil
	}
	return reply, err
}

// check returns an error if the step would discard last copies, and is not confirmed.
func (r removal) check(ctx context.Context, a *access) error {
	reply, err := r.lastCopies(ctx, a)
	switch {
	case err != nil || len(reply.Files) == 0:
		return err
	case r.Confirm:
		fmt.Fprintf(a.err, "warning: %s may discard the last copy of unreadable data of %s\n", plain(r.what), nameVolumes(reply.Files))
		return nil
	}
	return r.refusal(r.what, reply.Files)
}

// checkStopped returns an error if the leader has stopped the step, because of corruption found since.
func (r removal) checkStopped(ctx context.Context, a *access) error {
	r.Confirm = false
	reply, err := r.lastCopies(ctx, a)
	if err != nil || !reply.Stopped || len(reply.Files) == 0 {
		return err
	}
	return r.refusal(r.what+" has stopped, because it", reply.Files)
}

func (r removal) refusal(subject string, paths []string) error {
	return fmt.Errorf("%s may discard the last copy of unreadable data of %s: start any drive that is down, and run localsnap copyset accept-loss --volume %s; "+
		"or give up that copy with localsnap %s --confirm", subject, nameVolumes(paths), argument(paths[0]), r.command)
}

// nameVolumes names the first few volumes.
func nameVolumes(paths []string) string {
	var names []string
	for _, path := range paths[:min(len(paths), maxNamedVolumes)] {
		names = append(names, argument(path))
	}
	if more := len(paths) - len(names); more > 0 {
		return strings.Join(names, ", ") + " and " + english.Plural(more, "more volume", "")
	}
	return english.WordSeries(names, "and")
}
