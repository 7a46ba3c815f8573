package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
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
	return "An expired clone stays as long as it has clones, holds or a schedule. Unless it is disposable, it also stays while it is in use or has snapshots.\n" +
		"Time in which the cluster is off does not count. For example:\n\n" +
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

// noteExpiry reminds the user if a volume, or the volume of VOLUME@SNAPSHOT, will expire. The command has already
// succeeded, so a failed query only omits the note.
func (a *access) noteExpiry(ctx context.Context, name string) {
	path, _ := chunk.SplitSnapshot(name)
	if info, err := a.volume(ctx, path); err == nil {
		a.printExpiry(info)
	}
}

// printExpiry is noteExpiry for a volume that the command has queried.
func (a *access) printExpiry(f client.FileInfo) {
	if f.Expires == 0 {
		return
	}

	when := expiryText(f)
	if f.Disposable {
		when += ", even if it is in use"
	}
	fmt.Fprintln(a.err, plain(fmt.Sprintf("note: %s expires at %s; to keep it, run: localsnap clone expire %s --never", f.File, when, argument(f.File))))
}

func disposableText(f client.FileInfo) string {
	if f.Disposable {
		return "yes"
	}
	return "-"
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
