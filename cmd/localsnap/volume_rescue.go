package main

import (
	"context"

	"github.com/localsnap/localsnap/api/client"
)

type volumeRescue struct {
	Source source `arg:"" help:"VOLUME, or VOLUME@NAME for a snapshot in error."`
}

func (*volumeRescue) Help() string {
	return "After a restore of the metadata, a volume that was deleted or rolled back since the backup cannot be opened, because its content would be wrong. " +
		"It may still have the newest writes. This command lets clients read it, so that you can copy what you need. " +
		"It stays unwritable, and gets no snapshots or backups. For example:\n\n  localsnap volume rescue /db"
}

func (c *volumeRescue) Run(ctx context.Context, a *access) error {
	request := client.RescueRequest{User: a.User, File: c.Source.file, Name: c.Source.name}
	if err := tell(ctx, a, a.api.Rescue, request); err != nil {
		return advise(err, c.Source.String())
	}

	result := struct {
		File string
		Name string `json:",omitempty"`
	}{c.Source.file, c.Source.name}
	return a.say(result, "%s can now be read, but its content may be wrong or mixed\ncopy it over NBD, or attach it as a device: localsnap attach --read-only %s",
		c.Source, argument(c.Source.String()))
}
