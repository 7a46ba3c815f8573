package setup

import (
	"context"
	"strings"

	"github.com/localsnap/localsnap/internal/program"
)

// A Service starts and stops this machine's node. Start and Stop do nothing if it already is in that state.
type Service interface {
	Start(context.Context) error
	Stop(context.Context) error
	// Stopped reports whether the node neither runs nor is about to be started again.
	Stopped(context.Context) bool
}

// Systemd is the Service of an installed node.
type Systemd struct{}

// Start implements Service.
func (Systemd) Start(ctx context.Context) error { return program.Systemctl(ctx, "start", Unit) }

// Stop implements Service.
func (Systemd) Stop(ctx context.Context) error { return program.Systemctl(ctx, "stop", Unit) }

// Stopped implements Service.
func (Systemd) Stopped(ctx context.Context) bool {
	cmd, err := program.Command(ctx, "systemctl", "is-active", Unit)
	if err != nil {
		return true
	}

	const longestState = 64
	state, _, _ := program.Capture(cmd, longestState) // systemctl fails for each state but active
	state = strings.TrimSpace(state)
	return state != "active" && state != "activating"
}
