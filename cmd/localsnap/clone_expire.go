package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
)

// lifetime is the time until a clone expires, in seconds. Unlike seconds, it cannot be given as 0.
type lifetime seconds

func (l *lifetime) UnmarshalText(text []byte) error {
	err := (*seconds)(l).UnmarshalText(text)
	if err == nil && *l == 0 {
		return errors.New("a clone cannot expire in less than a second")
	}
	return err
}

type cloneExpire struct {
	Path  string   `arg:"" help:"The clone."`
	In    lifetime `placeholder:"DURATION" xor:"when" required:"" help:"Move the clone to /RecycleBin after this time, such as 2h, counted from now."`
	Never bool     `xor:"when" required:"" help:"Keep the clone until it is deleted."`
}

func (*cloneExpire) Help() string {
	return "An expired clone stays as long as it is in use, or has snapshots or clones. Time in which the cluster is off does not count. For example:\n\n" +
		"  localsnap clone expire /copy --in 2h"
}

func (c *cloneExpire) Run(ctx context.Context, a *access) error {
	if c.Never {
		if err := tell(ctx, a, a.api.RemoveExpiry, client.RemoveExpiryRequest{User: a.User, File: c.Path}); err != nil {
			return advise(err, c.Path)
		}
		return a.sayVolume(ctx, c.Path, "%s does not expire", c.Path)
	}

	if err := tell(ctx, a, a.api.SetExpiry, client.SetExpiryRequest{User: a.User, File: c.Path, ExpiresIn: uint64(c.In)}); err != nil {
		return advise(err, c.Path)
	}
	info, err := a.volume(ctx, c.Path)
	if err != nil {
		return err
	}
	return a.say(info, "%s expires at %s", c.Path, expiryText(info))
}

func expiryText(f client.FileInfo) string {
	switch {
	case f.Expires == 0:
		return "-"
	case f.ExpiryPostponed != "":
		return fmt.Sprintf("%s (postponed: %s)", timeText(f.Expires), f.ExpiryPostponed)
	}
	return timeText(f.Expires)
}
