package main

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cmd/internal/login/transport"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/vip"
)

// takeoverTime is the time in which another node takes the address from a holder that has failed.
const takeoverTime = 5 * time.Second

// tryAddress tries the cluster's address from this machine. It returns nil if that would say nothing: the cluster has no
// address, this command cannot verify it, or this machine's clients use a proxy.
func (a *access) tryAddress(ctx context.Context, nodes client.NodesReply) *doctor.AddressTry {
	if nodes.Address == nil || transport.ProxyFromEnvironment().URL != "" {
		return nil
	}
	try, err := a.addressTrier(nodes.Cluster, nodes.Address)
	if err != nil {
		return nil
	}

	result := new(doctor.AddressTry)
	result.Machine, _ = os.Hostname() // the finding is clear without it
	if err := tryAcrossMoves(ctx, nodes.Address, try, a.clusterAddress); err != nil {
		result.Failure, result.Foreign = err.Error(), errors.Is(err, balancer.ErrForeign)
	}
	return result
}

// tryAcrossMoves repeats a try until it passes, or until no move of the address explains its failure.
// look returns the present state of the address.
func tryAcrossMoves(ctx context.Context, before *client.ClusterAddress, try func(context.Context) error, look func(context.Context) (*client.ClusterAddress, error)) error {
	began := time.Now()
	for looked := began; ; {
		failure := try(ctx)
		conclusive := failure == nil || errors.Is(failure, balancer.ErrForeign) || time.Since(began) > vip.LongestMove
		if conclusive || sleep.For(ctx, addressPoll) != nil {
			return failure
		}
		if time.Since(looked) < takeoverTime {
			continue
		}

		asking, done := context.WithTimeout(ctx, examineTime)
		now, err := look(asking)
		done()
		if err == nil && (now == nil || !hasMoved(before, now)) {
			return failure
		}
		if err == nil { // otherwise the leader may have failed together with the holder
			before, looked = now, time.Now()
		}
	}
}

// hasMoved reports whether the address has been moving at some time between two looks.
func hasMoved(before, now *client.ClusterAddress) bool {
	isMoving := func(n client.Balancer) bool { return n.Moving }
	return slices.ContainsFunc(slices.Concat(before.Nodes, now.Nodes), isMoving) || !slices.Equal(before.Holders(), now.Holders())
}
