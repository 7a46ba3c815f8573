package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/sleep"
)

// rebuild replaces the model drive of the last machine with an empty one, and measures how fast the idle
// cluster refills it with plainVolume. An operation is one MiB, and the work is that of the new drive.
func (l *localsnap) rebuild(ctx context.Context) (r result, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute+time.Duration(l.size)*time.Second)
	defer cancel()
	last := l.drives - 1
	old, err := l.replaceDrive(ctx, last)
	if err != nil {
		return r, fmt.Errorf("replace a drive: %w", err)
	}
	replacement := l.models.mounted[last:]
	before, err := workOf(replacement)
	if err != nil {
		return r, err
	}
	if err := l.api.DrainChunkserver(ctx, client.DrainChunkserverRequest{ID: old}); err != nil {
		return r, err
	}
	began := time.Now()
	err = sleep.Until(ctx, 100*time.Millisecond, func() (bool, error) {
		reply, err := l.api.ListCopysets(ctx, client.ListCopysetsRequest{})
		return !slices.ContainsFunc(reply.Copysets, func(set client.Copyset) bool { return !rebuilt(set, old) }), err
	})
	if err != nil {
		return r, err
	}
	r.rate = float64(l.size) / time.Since(began).Seconds()
	r.byteRate = r.rate * (1 << 20)
	after, err := workOf(replacement)
	r.work = after.perOperation(before, float64(l.size))
	if err := errors.Join(err, l.api.RemoveChunkserver(ctx, client.RemoveChunkserverRequest{ID: old})); err != nil {
		return r, err
	}
	return r, l.await(ctx)
}

// rebuilt reports whether a copyset has all its replicas in sync, and none on chunkserver old.
func rebuilt(set client.Copyset, old uint64) bool {
	return len(set.Members) == set.ReplicaCount() && !slices.ContainsFunc(set.Members, func(m client.CopysetMember) bool {
		return m.Chunkserver == old || m.State != client.MemberInSync
	})
}

// replaceDrive restarts the last machine with an empty drive, and waits until that has registered. It
// returns the chunkserver of the old drive.
func (c *cluster) replaceDrive(ctx context.Context, last int) (old uint64, err error) {
	if old, err = c.newestOn(ctx, last); err != nil {
		return 0, err
	}
	c.processes[last].Kill()
	if err := c.models.mounted[last].Close(); err != nil {
		return 0, err
	}
	c.processes, c.models.mounted = c.processes[:last], c.models.mounted[:last]
	if err := c.boot(ctx, last); err != nil {
		return 0, err
	}
	err = sleep.Until(ctx, 200*time.Millisecond, func() (bool, error) {
		nodes, _ := c.api.ListNodes(ctx, client.ListNodesRequest{}) // fails during an election
		for _, n := range nodes.Nodes {
			if slices.ContainsFunc(n.Drives, func(d client.Drive) bool { return d.State == client.DriveMissing }) {
				return false, c.processes[last].Signal(syscall.SIGHUP) // accepts the empty drive
			}
		}
		newest, _ := c.newestOn(ctx, last)
		return newest > old, nil
	})
	return old, errors.Join(err, c.models.use(c.models.model))
}

// newestOn returns the ID of the newest chunkserver on machine i.
func (c *cluster) newestOn(ctx context.Context, i int) (id uint64, err error) {
	fleet, err := c.api.ListChunkservers(ctx, client.ListChunkserversRequest{})
	for _, cs := range fleet.Chunkservers {
		if strings.HasPrefix(cs.Address, address(i)+":") {
			id = max(id, cs.ID)
		}
	}
	return id, err
}
