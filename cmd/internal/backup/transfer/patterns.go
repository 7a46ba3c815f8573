package transfer

import (
	"context"
	"errors"
	"strings"

	"github.com/localsnap/localsnap/api/client"
)

// A cluster refuses a new user whose name ends in *, but a catalog can have such a name from an earlier version. If
// that user owns a volume, the restore of the volume introduces it. Its quota and its directories must wait for that.
// Without a volume, the name was probably meant as a pattern, and applied to no user.

func isPattern(user string) bool { return strings.HasSuffix(user, "*") }

// A waitingSetting is a request for such a user that the cluster has refused.
type waitingSetting struct {
	user, what string
	send       func(context.Context) error
}

// sendOrWait sends a request that names a user. If the cluster refuses that name as a pattern, the request waits for
// sendWaiting.
func (job *clusterRestore) sendOrWait(ctx context.Context, setting waitingSetting) error {
	err := setting.send(ctx)
	if isPattern(setting.user) && client.Refused(err, client.InvalidArgument) {
		job.waiting = append(job.waiting, setting)
		return nil
	}
	return err
}

// sendWaiting repeats the waiting requests, once the volumes are restored.
func (job *clusterRestore) sendWaiting(ctx context.Context) (err error) {
	for _, setting := range job.waiting {
		sent := setting.send(ctx)
		if client.Refused(sent, client.InvalidArgument) {
			job.Log.Warn(setting.what+" is not restored, because that name ends in * and has no volume", "user", setting.user)
			continue
		}
		err = errors.Join(err, sent)
	}
	return err
}
