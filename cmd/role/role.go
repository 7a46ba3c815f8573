// Package role assembles the processes of a localsnap cluster: [Server], [Chunkserver], [Gateway],
// [Node], which runs the roles of one machine, and [Dev], which runs an entire cluster. Commands and
// tests start them in the same way:
//
//	g := role.Gateway{Dir: dir, Servers: servers, Ready: func() { ... }}
//	err := g.Run(ctx)
//
// Run validates the fields, acquires the role's directory and ports, calls Ready when the role
// accepts requests, and serves until its context ends. It releases everything that it opened or
// started before it returns. A role can run only once.
//
// A role has exclusive use of its directory. The directory contains an admin socket that serves
// metrics, profiles and, on a metadata server, the HTTP API without authentication.
package role

import (
	"errors"
	"log/slog"
)

var errNoDirectory = errors.New("a data directory is required")

// logger returns given, or a discarding logger if it is nil, with an attribute that names the role.
func logger(given *slog.Logger, role, name string) *slog.Logger {
	if given == nil {
		given = slog.New(slog.DiscardHandler)
	}
	return given.With(role, name)
}

// notifyReady calls ready unless it is nil.
func notifyReady(ready func()) {
	if ready != nil {
		ready()
	}
}
