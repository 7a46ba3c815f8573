package cluster

import (
	"log/slog"
	"maps"
	"sync"
	"time"
)

// slowCommand is the time from which a member logs a command. All other changes wait for it.
const slowCommand = 250 * time.Millisecond

// A CommandTime counts the commands of one type that a member has applied.
type CommandTime struct {
	Count uint64
	Total time.Duration
}

// commandTimes holds a CommandTime for each type of command.
type commandTimes struct {
	log *slog.Logger

	mu     sync.Mutex
	byType map[string]CommandTime
}

// observe is the function for fsm.FSM.TimeCommands.
func (t *commandTimes) observe(command string, took time.Duration) {
	if took >= slowCommand {
		t.log.Warn("cluster: a command has held up other changes", "command", command, "took", took)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byType == nil {
		t.byType = make(map[string]CommandTime)
	}
	sum := t.byType[command]
	t.byType[command] = CommandTime{Count: sum.Count + 1, Total: sum.Total + took}
}

func (t *commandTimes) current() map[string]CommandTime {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.byType)
}
