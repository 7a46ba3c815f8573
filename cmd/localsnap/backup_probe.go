package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/alecthomas/kong"
)

type backupProbe struct{ existing }

func (*backupProbe) Help() string {
	return `It uploads one small object, and tries to delete and to replace its version. It touches no other object. A pass covers only those attempts, because a service can have
other ways to destroy versions. Without S3 settings in the environment, root tests the job's credentials. For example:

  localsnap backup probe s3://bucket/localsnap`
}

func (c *backupProbe) Run(ctx context.Context, k *kong.Context) error {
	r, err := c.backups(ctx, k)
	if err != nil {
		return err
	}
	defer r.Close()

	tested, err := r.Probe(ctx)
	if err != nil {
		return fmt.Errorf("%v did not pass the test: %w; see docs/protect/backup.md", r, err)
	}

	result := struct {
		Repository string
		Tested     []string
	}{r.String(), tested}
	return c.say(result, "%v has versioning; these attempts were made on a test object:\n  %s\n%s", r, strings.Join(tested, "\n  "), untested)
}

const untested = "not tested: changing the bucket's settings, renaming objects, and any other request; see docs/protect/backup.md"
