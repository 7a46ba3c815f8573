package cluster

import (
	"context"
	"sync"
	"time"
)

// A caller that has stopped waiting for a command may read the state to learn the outcome, so a read waits for such
// commands. A command whose caller still waits is concurrent with the read, which can take effect before it.
//
// A context does not show every timeout: a load balancer may hide that its client has left. So a read also waits
// for each command that has been pending for minCallerTimeout. A caller that gives up sooner cannot even know that
// its command has reached the leader.
const minCallerTimeout = 10 * time.Millisecond

// pendingCommands tracks the commands that Raft has neither applied nor rejected yet. Each holds a request
// slot, which bounds their number.
type pendingCommands struct {
	mu       sync.Mutex
	commands map[*pendingCommand]bool
}

type pendingCommand struct {
	caller context.Context
	began  time.Time
	done   chan struct{} // closed when the outcome is known
}

// add is the tracker of commands.
func (p *pendingCommands) add(caller context.Context) (complete func()) {
	c := &pendingCommand{caller: caller, began: time.Now(), done: make(chan struct{})}

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.commands == nil {
		p.commands = make(map[*pendingCommand]bool)
	}
	p.commands[c] = true

	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.commands, c)
		close(c.done)
	}
}

// abandoned returns the commands whose callers may have stopped waiting.
func (p *pendingCommands) abandoned() (commands []*pendingCommand) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.commands {
		if c.caller.Err() != nil || now.Sub(c.began) >= minCallerTimeout {
			commands = append(commands, c)
		}
	}
	return commands
}

// awaitCommands reports whether all commands have completed before ctx has ended.
func awaitCommands(ctx context.Context, commands []*pendingCommand) bool {
	for _, c := range commands {
		select {
		case <-c.done:
		case <-ctx.Done():
			return false
		}
	}
	return true
}
