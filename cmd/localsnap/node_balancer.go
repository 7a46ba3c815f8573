package main

import (
	"context"
	"log/slog"
	"os"

	"github.com/localsnap/localsnap/cmd/internal/node/balancer/supervisor"
)

type nodeBalancer struct {
	Release bool `help:"Only delete the address that a killed process has left."`
}

func (c *nodeBalancer) Run(ctx context.Context) error {
	if c.Release {
		return supervisor.Release()
	}
	return supervisor.Run(ctx, newLog(os.Stderr, slog.LevelInfo))
}
