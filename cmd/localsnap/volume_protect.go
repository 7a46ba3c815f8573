package main

import (
	"context"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

type volumeProtect struct {
	Path string `arg:"" help:"Volume path."`
}

func (*volumeProtect) Help() string {
	return `Only administrators can protect a volume. It loses its expiry, and cannot be deleted or rolled back. Its owner can neither change its
schedule nor delete its scheduled snapshots. For example:

  localsnap volume protect /db`
}

func (c *volumeProtect) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.ProtectFile, client.ProtectFileRequest{File: c.Path}); err != nil {
		return advise(err, c.Path)
	}
	a.User = fsm.Root // the volume may belong to any user
	return a.sayVolume(ctx, c.Path, "protected %s", c.Path)
}

type volumeUnprotect struct {
	Path string `arg:"" help:"Volume path."`
}

func (c *volumeUnprotect) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.UnprotectFile, client.ProtectFileRequest{File: c.Path}); err != nil {
		return advise(err, c.Path)
	}
	a.User = fsm.Root // the volume may belong to any user
	return a.sayVolume(ctx, c.Path, "%s is not protected", c.Path)
}

func protectionText(f client.FileInfo) string {
	switch f.Protection {
	case "":
		return "-"
	case client.Protected:
		return "yes"
	}
	return string(f.Protection)
}
