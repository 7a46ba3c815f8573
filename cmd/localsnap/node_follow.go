package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/sleep"
)

// jobPoll is the polling interval for jobs on nodes and drives.
const jobPoll = 250 * time.Millisecond

// A nodeJob is a job that the leader finishes by itself, and that a command follows in the list of nodes.
type nodeJob struct {
	what  string // such as "the removal of drive m3:2"
	again string // the command that shows its state

	// outage is for how long the servers may be unreachable, beyond the timeout of a request.
	outage time.Duration

	// examine returns how far the job is.
	examine func(client.NodesReply) (jobProgress, error)
}

type jobProgress struct {
	left    int // units of work that remain
	waiting string
	done    bool
}

// follow shows the job's progress until it is done.
func (j nodeJob) follow(ctx context.Context, a *access) error {
	bar, most, reached := progress{w: a.err, what: plain(j.what), terminal: isTerminal(a.err)}, 0, time.Now()
	defer bar.end()
	err := sleep.Poll(ctx, jobPoll, func() (bool, error) {
		reply, err := get(ctx, a, a.api.ListNodes, client.ListNodesRequest{})
		if errors.Is(err, errUnreachable) && time.Since(reached) < j.outage {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		reached = time.Now()
		p, err := j.examine(reply)
		if err != nil {
			return false, err
		}
		most, bar.note = max(most, p.left), ""
		if p.waiting != "" {
			bar.note = "; " + plain(p.waiting)
		}
		percent := 99 * (most - p.left) / max(most, 1)
		if p.done {
			percent = 100
		}
		bar.at(percent, p.done)
		return p.done, nil
	})
	switch {
	case err != nil && ctx.Err() != nil:
		return fmt.Errorf("%s continues in the background; check it with: localsnap %s", j.what, j.again)
	case errors.Is(err, errUnreachable):
		return fmt.Errorf("%w; %s continues in the background: check it at another server with localsnap %s", err, j.what, j.again)
	}
	return err
}

// findNode returns the named node, or nil.
func findNode(reply client.NodesReply, name string) *client.Node {
	if i := slices.IndexFunc(reply.Nodes, func(n client.Node) bool { return n.Name == name }); i >= 0 {
		return &reply.Nodes[i]
	}
	return nil
}
