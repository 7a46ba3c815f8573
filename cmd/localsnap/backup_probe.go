package main

import (
	"context"
	"fmt"

	"github.com/alecthomas/kong"
)

type backupProbe struct{ existing }

func (*backupProbe) Help() string {
	return `It uploads one small object, and tries to destroy it. Without S3 settings in the environment, root tests the job's credentials. For example:

  localsnap backup probe s3://bucket/localsnap`
}

func (c *backupProbe) Run(ctx context.Context, k *kong.Context) error {
	r, err := c.backups(ctx, k)
	if err != nil {
		return err
	}
	if err := r.CheckProtection(ctx); err != nil {
		return fmt.Errorf("%v did not pass the test: %w; see docs/protect/backup.md", r, err)
	}

	result := struct{ Repository string }{r.String()}
	return c.say(result, "%v keeps old versions, and these credentials could not delete one", r)
}
