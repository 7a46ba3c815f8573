package main

import (
	"context"
	"io"
	"log/slog"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// These hidden commands are the background processes on the I/O path of a disk.

type relayCmd struct {
	diskState `embed:""`

	Disk string `arg:"" help:"Name of the disk."`
}

func (c *relayCmd) Run(ctx context.Context, k *kong.Context) error {
	m := &disk.Machine{Dir: c.State, Log: newLog(k.Stderr, slog.LevelInfo).With("disk", c.Disk)}
	defer guardMemory(ctx, m.Log)()
	return m.Relay(ctx, c.Disk, connectAsRecorded(k.Stderr))
}

type overlayCmd struct {
	diskState `embed:""`

	Disk    string        `arg:"" help:"Name of the disk."`
	User    string        `placeholder:"NAME" help:"The user of the cluster, who selects the cache."`
	Timeout time.Duration `placeholder:"DURATION" help:"How long to wait for the first connection."`
}

func (c *overlayCmd) Run(ctx context.Context, k *kong.Context) error {
	m := &disk.Machine{Dir: c.State, User: c.User, Timeout: c.Timeout, Log: newLog(k.Stderr, slog.LevelInfo).With("disk", c.Disk)}
	defer guardMemory(ctx, m.Log)()
	return m.ServeOverlay(ctx, c.Disk, connectAsRecorded(k.Stderr))
}

// connectAsRecorded returns a function that builds a client from the record of a remote disk.
func connectAsRecorded(stderr io.Writer) func(disk.Remote) (*client.Client, error) {
	return func(r disk.Remote) (*client.Client, error) {
		a := &access{err: stderr, isRelay: true}
		err := a.useRemote(r)
		return a.api, err
	}
}
