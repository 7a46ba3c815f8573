package main

import (
	"context"

	"github.com/alecthomas/kong"
)

type backupUpgrade struct{ existing }

func (*backupUpgrade) Help() string {
	return `A repository of an earlier version stores only volumes of whole GiB until it is upgraded. Earlier versions cannot open it afterward, and this cannot be
undone: first upgrade every machine that uses it, including a standby site. The backups are not rewritten. For example:

  localsnap backup upgrade /mnt/backup`
}

func (c *backupUpgrade) Run(ctx context.Context, k *kong.Context) error {
	r, err := c.backups(ctx, k)
	if err != nil {
		return err
	}
	defer r.Close()

	changed, err := r.Upgrade(ctx)
	if err != nil {
		return err
	}
	result := struct {
		Repository string
		Upgraded   bool
	}{r.String(), changed}
	if !changed {
		return c.say(result, "%v already has the newest format", r)
	}
	return c.say(result, "upgraded %v: it now stores volumes of any size", r)
}
