package cluster

import (
	"context"
	"maps"
	"slices"
	"sync"
)

// pendingCommands tracks the commands that Raft has neither applied nor rejected yet. Each holds a request
// slot, which bounds their number.
type pendingCommands struct {
	mu   sync.Mutex
	done map[chan struct{}]bool // each is closed when its command has completed
}

// add records a command. The caller must call complete when the command's outcome is known.
func (p *pendingCommands) add() (complete func()) {
	done := make(chan struct{})

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.done == nil {
		p.done = make(map[chan struct{}]bool)
	}
	p.done[done] = true

	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.done, done)
		close(done)
	}
}

// current returns a function that waits for the commands that are pending now, and for no later one.
func (p *pendingCommands) current() (wait func(context.Context) error) {
	p.mu.Lock()
	commands := slices.Collect(maps.Keys(p.done))
	p.mu.Unlock()

	return func(ctx context.Context) error {
		for _, done := range commands {
			select {
			case <-done:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		return nil
	}
}
