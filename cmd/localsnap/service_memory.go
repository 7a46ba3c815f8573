package main

import (
	"context"
	"log/slog"
	"sync"

	"github.com/localsnap/localsnap/cmd/internal/node/memory"
)

// guardMemory prepares a role for a machine that runs low on memory (see package memory).
// The role works without it, so failures are only logged. Call stop when the role has ended.
func guardMemory(ctx context.Context, log *slog.Logger) (stop func()) {
	if err := memory.LockProgram(); err != nil {
		log.Info("program not locked in memory; raise RLIMIT_MEMLOCK if this machine attaches volumes", "err", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		if err := memory.Watch(ctx); err != nil {
			log.Warn("cannot monitor available memory; caches will not shrink when it is low", "err", err)
		}
	})
	return func() { cancel(); watching.Wait() }
}
