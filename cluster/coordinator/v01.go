package coordinator

import (
	"github.com/localsnap/localsnap/cluster"
)

// Guests is the name that version 0.1.0 used.
//
// Deprecated: Use [Coordinator.Gateways].
func (c *Coordinator) Guests() (map[string]cluster.Gateway, error) { return c.Gateways() }
