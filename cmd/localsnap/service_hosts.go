package main

import (
	"errors"
	"log/slog"
	"path/filepath"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/hosts"
)

// rememberHosts keeps the last known addresses of the servers and other peers in dir, until stop is
// called. It never creates dir.
func rememberHosts(dir string, servers []address.Server, log *slog.Logger) (stop func()) {
	return rememberHostsOnce(func() bool { return true }, dir, servers, log)
}

// rememberHostsOnce is like rememberHosts, but writes nothing until ready returns true.
func rememberHostsOnce(ready func() bool, dir string, servers []address.Server, log *slog.Logger) (stop func()) {
	file := filepath.Join(dir, ".hosts")
	stop = hosts.Remember(file, func(text []byte) error {
		if !ready() {
			return errors.New("the role is starting")
		}
		return durable.WriteFile(file, text)
	}, log)
	hosts.Expect(address.Texts(servers)...)
	return stop
}
