package coordinator

import (
	"context"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// admit reports whether the gateway may serve a client. It records a client that has opened an export, so that
// an administrator sees that client before the next heartbeat.
func (g *gateway) admit(_ context.Context, a wire.Admission) (admitted bool, err error) {
	c := a.Client
	err = g.of.node.ReadLocal(func(state *fsm.State) error {
		outdated := !a.HasToken && state.OfFormerUser(c.User, a.Issued)
		admitted = !outdated && !state.Disabled(c.User)
		return nil
	})
	if err != nil || !admitted {
		return false, refusal(err)
	}

	if hasExport := c != (wire.Client{User: c.User}); hasExport {
		g.of.mu.Lock()
		defer g.of.mu.Unlock()
		g.clients = append(g.clients, c)
	}
	return true, nil
}

// disabledAmong returns those users of some clients that are disabled.
func (gs *gateways) disabledAmong(clients []wire.Client) (disabled []string, err error) {
	if len(clients) == 0 {
		return nil, nil
	}

	err = gs.node.ReadLocal(func(state *fsm.State) error {
		seen := make(map[string]bool)
		for _, c := range clients {
			if !seen[c.User] && state.Disabled(c.User) {
				disabled = append(disabled, c.User)
			}
			seen[c.User] = true
		}
		return nil
	})
	return disabled, refusal(err)
}
