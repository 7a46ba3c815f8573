package allowlist

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/fsm/retention"
)

// s3Variables are the settings that SetCredentials copies from the environment. The first three belong together.
var s3Variables = []string{
	"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN",
	"AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_REGION", "AWS_DEFAULT_REGION", "AWS_EC2_METADATA_DISABLED", "SSL_CERT_FILE",
	"AWS_S3_ADDRESSING_STYLE",
}

var ageKey = regexp.MustCompile(`(?m)^\s*(AGE-SECRET-KEY-1\w+)`)

// SetCredentials records the AWS_* variables of the environment, and the key in keyFile, if that is set.
func (a *Entry) SetCredentials(keyFile string) error {
	for i, name := range s3Variables {
		given := os.Getenv(name) != "" || i < 3 && os.Getenv(s3Variables[0]) != ""
		if given && strings.HasPrefix(a.Location, "s3://") {
			a.Settings[name] = os.Getenv(name)
		}
	}
	text, err := a.KeyText()
	if keyFile != "" {
		var content []byte
		if content, err = identity.ReadSecret(keyFile); err == nil {
			text = string(content)
			_, err = backup.ParseKey(text)
		}
	}
	if err != nil {
		return fmt.Errorf("--key: %w", err)
	}
	if key := ageKey.FindStringSubmatch(text); key != nil { // so that one file is all that another machine needs
		a.Settings[varKey] = key[1]
	}
	return nil
}

// Minimum is a change of the limits of pruning. Nil fields change nothing.
type Minimum struct {
	Keep   retention.Policy
	Expiry *time.Duration

	// These are the job's settings, and only fill in a missing limit. They must come from the command line,
	// because a stolen token may have changed the stored ones.
	JobKeep   retention.Policy
	JobExpiry *time.Duration

	Adopt string // a job that may also prune the cluster's other backups
}

// SetMinimum records the limits of pruning.
func (a *Entry) SetMinimum(m Minimum) error {
	if m.Keep != nil {
		a.MinKeep = m.Keep
	}
	if a.MinKeep == nil && m.JobKeep != nil {
		a.MinKeep = ByTime(m.JobKeep)
		if len(a.MinKeep) == 0 {
			return fmt.Errorf("--keep %s counts runs, so a stolen token could replace all backups at once: add a minimum by time, such as --min-keep 7d", m.JobKeep.String())
		}
	}
	switch {
	case m.Expiry != nil:
		a.MinExpiry = *m.Expiry
	case a.MinExpiry == 0 && m.JobExpiry != nil:
		a.MinExpiry = *m.JobExpiry
	}
	if m.Adopt != "" && !slices.Contains(a.Adopt, m.Adopt) {
		a.Adopt = append(a.Adopt, m.Adopt)
	}
	return nil
}

// PruneOptions returns the job's retention, extended to the minimum that root has set.
func (a Entry) PruneOptions(plan client.BackupPlan, job backup.Job) (o backup.PruneOptions, err error) {
	o.Job = &job
	if plan.ExpireDeleted > 0 && a.MinExpiry > 0 {
		o.ExpireDeleted = new(max(time.Duration(plan.ExpireDeleted)*time.Second, a.MinExpiry))
	}
	if plan.Keep == "" || a.MinKeep == nil {
		return o, nil
	}
	keep, err := retention.Parse(plan.Keep)
	o.Keep, o.Job.Minimum = slices.Concat(keep, a.MinKeep).Keep, a.MinKeep.Keep
	o.Job.GuardDays = true
	return o, err
}
