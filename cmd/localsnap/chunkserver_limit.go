package main

import (
	"context"
	"errors"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

type chunkserverLimit struct {
	access `embed:""`

	Rebuild   bytesize.Bandwidth `placeholder:"RATE" help:"Maximum rate for data that is missing a replica, such as 200MB/s. At least 1MB/s."`
	Rebalance bytesize.Bandwidth `placeholder:"RATE" help:"Maximum rate for drains and rebalancing. At least 1MB/s."`
	None      bool               `help:"Remove both limits."`
}

func (*chunkserverLimit) Help() string {
	return `The limits apply to the data that each drive receives, and take effect within seconds. A limit that is not
given stays as it is. Without flags, the command shows the limits. For example:

  localsnap chunkserver limit --rebalance 50M
  localsnap chunkserver limit --none`
}

func (c *chunkserverLimit) Validate() error {
	if c.None && c.Rebuild+c.Rebalance > 0 {
		return errors.New("--none cannot be combined with --rebuild or --rebalance")
	}
	return nil
}

func (c *chunkserverLimit) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListChunkservers, client.ListChunkserversRequest{})
	if err != nil {
		return err
	}
	limits := reply.RebuildLimits
	if c.None {
		limits = client.RebuildLimits{}
	}
	if c.Rebuild > 0 {
		limits.Rebuild = uint64(c.Rebuild)
	}
	if c.Rebalance > 0 {
		limits.Rebalance = uint64(c.Rebalance)
	}
	if limits != reply.RebuildLimits {
		if err := tell(ctx, a, a.api.LimitRebuild, limits); err != nil {
			return err
		}
	}
	text := func(rate uint64) string {
		if rate == 0 {
			return "no limit"
		}
		return "at most " + bytesize.Bandwidth(rate).String() + " per drive"
	}
	return a.say(limits, "rebuilds: %s; rebalancing: %s", text(limits.Rebuild), text(limits.Rebalance))
}
