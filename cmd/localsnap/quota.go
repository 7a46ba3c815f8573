package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

type volumeLimit struct {
	Path      string             `arg:"" help:"Volume path."`
	IOPS      uint64             `name:"iops" placeholder:"N" help:"Maximum reads and writes per second."`
	Bandwidth bytesize.Bandwidth `placeholder:"RATE" help:"Maximum rate of reads and writes together, such as 100MB/s. At least 1MB/s."`
	Burst     seconds            `placeholder:"DURATION" help:"How much unused allowance an idle volume may save for a burst, such as 10s. A plain number is seconds. Default: 1s."`
	None      bool               `help:"Remove the limit."`
}

func (*volumeLimit) Help() string {
	return `The limit is shared by all clients of the volume, and takes effect within a second, also for open connections. New clones inherit it.
Only an administrator or the owner's manager may set it. For example:

  localsnap volume limit /vol --iops 500 --bandwidth 100M --burst 10s
  localsnap volume limit /vol --none`
}

func (c *volumeLimit) Validate() error {
	if some := c.IOPS > 0 || c.Bandwidth > 0; some == c.None {
		return errors.New("specify --iops, --bandwidth or both, or --none")
	}
	return nil
}

func (c *volumeLimit) Run(ctx context.Context, a *access) error {
	limit := client.Limit{IOPS: c.IOPS, Bandwidth: uint64(c.Bandwidth), Burst: uint64(c.Burst)}
	if err := tell(ctx, a, a.api.LimitFile, client.LimitFileRequest{User: a.User, File: c.Path, Limit: limit}); err != nil {
		return advise(err, c.Path)
	}
	return a.sayVolume(ctx, c.Path, "%s: %s", c.Path, limitText(limit))
}

// limitText describes a rate limit.
func limitText(l client.Limit) string {
	text := ""
	if l.IOPS > 0 {
		text = fmt.Sprintf("at most %d reads and writes per second", l.IOPS)
	}
	if l.Bandwidth > 0 {
		if text != "" {
			text += ", and "
		}
		text += "at most " + bytesize.Bandwidth(l.Bandwidth).String()
	}
	if text == "" {
		return "no limit"
	}
	return text
}

type quotaCmd struct {
	access `embed:""`

	Set    quotaSet    `cmd:"" help:"Set a user's quota on provisioned size or used space."`
	List   quotaList   `cmd:"" help:"List usage and quotas."`
	Remove quotaRemove `cmd:"" help:"Remove a user's quotas." example:"ann"`
}

type quotaSet struct {
	Name string        `arg:"" help:"The user."`
	Size bytesize.GiB  `arg:"" optional:"" help:"Maximum total size of the user's volumes, written or not, as in 500G or 2T."`
	Used *bytesize.GiB `placeholder:"SIZE" help:"Maximum disk space of the user's volumes and snapshots, before replication."`
}

func (c *quotaSet) Validate() error {
	if c.Size == 0 && c.Used == nil {
		return errors.New("specify a size, --used or both")
	}
	return nil
}

func (*quotaSet) Help() string {
	return `A user over quota cannot create volumes, snapshots or clones, or grow a volume. Existing volumes stay writable, and backups and existing
schedules continue. For example:

  localsnap quota set ann 500G
  localsnap quota set ann --used 200G`
}

func (c *quotaSet) Run(ctx context.Context, a *access) error {
	request, now := client.SetQuotaRequest{For: c.Name, Size: uint64(c.Size)}, client.Quota{User: c.Name, MaxSize: uint64(c.Size) << 30}
	var says []string
	if c.Size > 0 {
		says = append(says, fmt.Sprintf("a size quota of %v", c.Size))
	}
	if c.Used != nil {
		request.Used = (*uint64)(c.Used)
		now.MaxUsed = uint64(*c.Used) << 30
		says = append(says, fmt.Sprintf("a quota of %v on used space", *c.Used))
	}
	if err := tell(ctx, a, a.api.SetQuota, request); err != nil {
		return err
	}
	return a.say(now, "%s has %s", c.Name, strings.Join(says, " and "))
}

type quotaRemove struct {
	Name string `arg:"" help:"The user."`
}

func (c *quotaRemove) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.SetQuota, client.SetQuotaRequest{For: c.Name}); err != nil {
		return err
	}
	return a.say(client.Quota{User: c.Name}, "%s has no quota", c.Name)
}

type quotaList struct{}

func (*quotaList) Help() string {
	return "Administrators see all users; other users see only themselves. For example:\n\n  localsnap quota list"
}

func (c *quotaList) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListQuotas, client.ListQuotasRequest{})
	if client.Refused(err, client.InvalidUser) {
		var own client.QuotaReply
		own, err = get(ctx, a, a.api.GetQuota, client.QuotaRequest{User: a.User})
		reply.Quotas = []client.Quota{own.Quota}
	}
	if err != nil {
		return err
	}
	return a.show(reply.Quotas, func(w io.Writer) error {
		return table(w, "USER\tHAS\tMAY HAVE\tTAKES\tMAY TAKE", len(reply.Quotas), func(i int) row {
			q := reply.Quotas[i]
			most := "-"
			if q.MaxSize > 0 {
				most = bytesize.Text(q.MaxSize)
			}
			mostTaken := "-"
			if q.MaxUsed > 0 {
				mostTaken = bytesize.Text(q.MaxUsed)
			}
			takes := "-"
			if q.Used != nil {
				takes = bytesize.About(*q.Used)
			}
			return row{q.User, bytesize.About(q.Size), most, takes, mostTaken}
		})
	})
}
