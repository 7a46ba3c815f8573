package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/internal/paths"
	"github.com/localsnap/localsnap/internal/quote"
)

// RestoreSet restores the latest complete set among candidates, which [backup.Repository.Find] has returned, to
// new volumes in dir. They keep their paths below the directory that they had in common, and form a new
// group, which is named after the original one and the time. Repeating an interrupted call resumes it.
func (c *Cluster) RestoreSet(ctx context.Context, candidates []backup.Backup, from *backup.Repository, dir, pool string, w *backup.Work) ([]Result, error) {
	set, err := c.latestSet(ctx, candidates, from)
	if err != nil {
		return nil, err
	}
	common := path.Dir(set[0].Volume)
	for _, b := range set {
		for common != path.Dir(common) && !paths.Within(b.Volume, common) {
			common = path.Dir(common)
		}
	}
	const maxPrefix = 200 // bytes, which leaves room for the time in a name
	name := set[0].Group
	group := strings.ToValidUTF8(name[:min(len(name), maxPrefix)], "") + "-" + timeText(set[0].Time)
	targets := make([]string, len(set))
	done := make([]bool, len(set))
	for i, b := range set {
		targets[i] = path.Join(dir, strings.TrimPrefix(b.Volume, common))
		f, err := c.volume(ctx, targets[i])
		switch {
		case client.Refused(err, client.NotExist):
		case err != nil:
			return nil, err
		case f.Mark == client.Restoring:
		case f.Group == group:
			found, err := get(ctx, c, c.API.GetReservations, client.ReservationsRequest{User: c.User, File: f.File})
			if err != nil {
				return nil, err
			}
			done[i] = !slices.ContainsFunc(found.Reservations, func(r client.Reservation) bool { return r.Device == deviceName(b) })
		default:
			return nil, fmt.Errorf("%s already exists, and is not from the set of %s: select another directory", f.File, timeText(b.Time))
		}
	}
	needed := make(needs)
	for i, b := range set {
		if !done[i] {
			needed.add(cmp.Or(pool, defaultPool), b.Data())
			w.Expect(b.ID, b.Data())
		}
	}
	c.stateNeeds(ctx, needed)

	var all results
	for i, b := range set {
		r := Result{Volume: targets[i], Outcome: Unchanged, Time: b.Time.UTC(), Note: "in group " + group}
		if !done[i] {
			r.Outcome = Restored
			if err := c.restoreMember(ctx, b, from, targets[i], group, pool, w); err != nil {
				return all.end(fmt.Errorf("%w; to continue with this set, name it as %s", err, quote.Argument(b.String())))
			}
			w.Finish(b.ID)
		}
		all.add(r, nil)
	}
	return all.end(nil)
}

// latestSet returns the complete set of the last of candidates that has one.
func (c *Cluster) latestSet(ctx context.Context, candidates []backup.Backup, from *backup.Repository) ([]backup.Backup, error) {
	var newest error
	for _, b := range slices.Backward(candidates) {
		set, err := from.Set(ctx, b)
		if err == nil && newest != nil {
			c.Log.Warn("using an older backup, because the newer ones are not part of a complete set", "using", b)
		}
		if !errors.Is(err, backup.ErrNoBackup) {
			return set, err
		}
		if newest == nil {
			newest = err
		}
	}
	return nil, fmt.Errorf("%w; select another time, or restore the volumes one by one with localsnap backup restore", newest)
}

// restoreMember restores one volume of a set. Its membership records which set it is from.
func (c *Cluster) restoreMember(ctx context.Context, b backup.Backup, from *backup.Repository, volume, group, pool string, w *backup.Work) error {
	if err := c.createParents(ctx, volume); err != nil {
		return err
	}
	_, err := c.RestoreWith(ctx, b, from, volume, RestoreOptions{Pool: pool, group: group}, w)
	return err
}

// createParents creates the missing directories that lead to a path.
func (c *Cluster) createParents(ctx context.Context, below string) error {
	dir := path.Dir(below)
	if dir == below || dir == "/" {
		return nil
	}
	_, err := get(ctx, c, c.API.ListFile, client.ListFileRequest{User: c.User, Dir: dir, Page: client.Page{Limit: 1}})
	if !client.Refused(err, client.NotExist) {
		return err
	}
	if err := c.createParents(ctx, dir); err != nil {
		return err
	}
	return send(ctx, c, c.API.CreateDir, client.CreateDirRequest{User: c.User, File: dir})
}
