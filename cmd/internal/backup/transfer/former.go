package transfer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/internal/quote"
)

// Backups and catalogs know a user only by its name, and the purge of a user frees that name for the next one. So
// a backup or catalog from before a name became free means the former user. A restore gives that user's volumes and
// directories to root, and omits it from the guests of shares.
//
// A cluster records when each name became free. An administrator's catalog keeps those times, and those of all other
// catalogs. They thus outlast the cluster, and a restore of its metadata that forgets a purge.

// freedNames holds the time at which each name last became free.
type freedNames map[string]time.Time

// isFormer reports whether a name, in a record of some time, means a user that has since been purged.
func (f freedNames) isFormer(user string, recorded time.Time) bool {
	return user != root && recorded.Before(f[user])
}

// ownerOf returns the user that is to own the restored volume of a backup.
func (f freedNames) ownerOf(b backup.Backup) string {
	if f.isFormer(b.User, b.Time) {
		return root
	}
	return b.User
}

// presentGuests returns a share without its former users.
func (f freedNames) presentGuests(share shareEntry, recorded time.Time) shareEntry {
	former := func(user string) bool { return f.isFormer(user, recorded) }
	share.With = slices.DeleteFunc(slices.Clone(share.With), former)
	share.Heirs = slices.DeleteFunc(slices.Clone(share.Heirs), former)
	return share
}

// add takes the later time of each name.
func (f freedNames) add(other freedNames) {
	for user, t := range other {
		if t.After(f[user]) {
			f[user] = t
		}
	}
}

// freedInCluster returns the cluster's own times. It has none for a caller that may not administer the cluster.
func (c *Cluster) freedInCluster(ctx context.Context, who identity) (freedNames, error) {
	freed := make(freedNames)
	for from := ""; ; {
		next, err := c.addFreedPage(ctx, who, client.FreedNamesRequest{From: from}, freed)
		if err != nil || next == "" {
			return freed, err
		}
		from = next
	}
}

func (c *Cluster) addFreedPage(ctx context.Context, who identity, request client.FreedNamesRequest, to freedNames) (next string, err error) {
	if !who.mayAdminister {
		return "", nil
	}

	found, err := get(ctx, c, c.API.ListFreedNames, request)
	if who.format < 18 && client.Refused(err, client.BadRequest) { // a server of version 0.14.0 lacks the action
		c.Log.Warn("the cluster cannot report its deleted users until all metadata servers are upgraded")
		return "", nil
	}
	for _, name := range found.Names {
		to[name.User] = micros(name.Time)
	}
	return found.Next, err
}

// freedInRepository returns the latest times in the readable catalogs of all clusters.
func freedInRepository(ctx context.Context, r *backup.Repository) (freedNames, error) {
	freed := make(freedNames)
	err := r.EachReadableCatalog(ctx, func(content []byte) error {
		var c struct{ Freed freedNames }
		err := json.Unmarshal(content, &c)
		freed.add(c.Freed)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("look for deleted users in the catalogs: %w", err)
	}
	return freed, nil
}

// freedAnywhere returns the latest times in the repository or the cluster, and those of the cluster alone.
func (c *Cluster) freedAnywhere(ctx context.Context, who identity, r *backup.Repository) (all, own freedNames, err error) {
	if all, err = freedInRepository(ctx, r); err != nil {
		return nil, nil, err
	}
	own, err = c.freedInCluster(ctx, who)
	all.add(own)
	return all, own, err
}

// describeFreedNames sets the catalog's times. Previous may be nil.
func (job *clusterBackup) describeFreedNames(ctx context.Context, previous *catalog) (err error) {
	freed := make(freedNames)
	if job.who.admin {
		if freed, _, err = job.freedAnywhere(ctx, job.who, job.to); err != nil {
			return err
		}
	}

	if previous != nil { // the listing of the repository may have omitted the previous catalog
		freed.add(previous.Freed)
	}
	job.catalog.Freed = freed
	return nil
}

// findFreedNames sets job.freed and job.freedHere.
func (job *clusterRestore) findFreedNames(ctx context.Context) (err error) {
	if job.freed, job.freedHere, err = job.freedAnywhere(ctx, job.identity, job.from); err != nil {
		return err
	}
	for _, part := range job.catalog.parts { // a run may have replaced one, or the second listing may have omitted it
		job.freed.add(part.Freed)
	}
	return nil
}

// backdateOwners lets a volume's latest backup decide whether its owner is a former user, if the catalog names the same owner.
// Restored metadata that has forgotten a purge lists that user's volumes again, but their backups are from before the purge.
func (job *clusterRestore) backdateOwners(ctx context.Context) error {
	volumes := job.catalog.byID()
	doubtful := slices.DeleteFunc(slices.Clone(job.catalog.Volumes), func(v volumeEntry) bool {
		return job.freed.isFormer(v.Owner, v.ownedAt) || !job.freed.isFormer(v.Owner, v.created())
	})

	return each(ctx, [][]volumeEntry{doubtful}, func(ctx context.Context, v volumeEntry) error {
		latest, err := job.from.Latest(ctx, v.ID)
		switch {
		case errors.Is(err, backup.ErrNoBackup), errors.Is(err, backup.ErrDamaged): // its restore reports that
			volumes[v.ID].ownedAt = v.created()
		case err != nil:
			return fmt.Errorf("find the latest backup of %s: %w", v.Path, err)
		case latest.User == v.Owner:
			volumes[v.ID].ownedAt = latest.Time
		}
		return nil
	})
}

// created returns the time at which the volume was created, which ends its ID. It is zero if the ID has another form.
func (v volumeEntry) created() time.Time {
	_, digits, _ := strings.Cut(v.ID, "-")
	t, err := strconv.ParseUint(digits, 10, 64)
	if err != nil {
		return time.Time{}
	}
	return micros(t)
}

// removeFormerUsers gives the entries of former users to root, and drops their shares and quotas.
func (c *catalog) removeFormerUsers(freed freedNames) {
	c.Quotas = slices.DeleteFunc(c.Quotas, func(q quotaEntry) bool { return freed.isFormer(q.User, q.listed) })
	for i, d := range c.Directories {
		if freed.isFormer(d.Owner, d.ownedAt) {
			c.Directories[i].Owner, c.Directories[i].formerOwner = root, d.Owner
		}
	}
	for i := range c.Volumes {
		c.Volumes[i].removeFormerUsers(freed)
	}
}

func (v *volumeEntry) removeFormerUsers(freed freedNames) {
	if !freed.isFormer(v.Owner, v.ownedAt) {
		for _, share := range slices.Clone(v.Shares) {
			v.setShare(share.Time, freed.presentGuests(share, v.listed))
		}
		return
	}

	if v.Group != "" { // or it would join root's group of that name
		v.Group = fitName(v.Owner + "-" + v.Group)
	}
	v.Owner, v.formerOwner = root, v.Owner
	v.Shares = nil // the purge has ended them
}

// checkOwnerRemains fails if this cluster has purged the volume's owner since the restore began, which can be days ago.
func (r *volumeRestore) checkOwnerRemains(ctx context.Context) error {
	v, freed := r.entry, make(freedNames)
	if v.Owner == root {
		return nil
	}

	_, err := r.addFreedPage(ctx, r.identity, client.FreedNamesRequest{From: v.Owner, Limit: 1}, freed)
	if freed.isFormer(v.Owner, v.ownedAt) {
		return fmt.Errorf("its owner %s was purged during the restore: repeat the command, which restores it for root", v.Owner)
	}
	return err
}

// formerOwnerNote explains why a volume or directory belongs to root.
func formerOwnerNote(path, formerOwner string) string {
	return fmt.Sprintf("%s belongs to root, because its owner %s was purged, and another user may have that name now; to give it to that user: localsnap volume chown %s %s",
		path, formerOwner, quote.Argument(formerOwner), quote.Argument(path))
}

// note passes a text to c.Note, or else to the log.
func (c *Cluster) note(text string) {
	if c.Note == nil {
		c.Log.Warn(text)
		return
	}
	c.Note(text)
}
