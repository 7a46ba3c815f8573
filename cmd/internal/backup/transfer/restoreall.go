package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/fsm/retention"
	"github.com/localsnap/localsnap/internal/paths"
	"github.com/localsnap/localsnap/internal/phrase"
)

// RestoreAllOptions controls [Cluster.RestoreAll].
type RestoreAllOptions struct {
	From      string            // UUID of the cluster whose catalog to restore; optional if there is only one
	Directory string            // restore only the entries below it; empty for all
	Pools     map[string]string // maps pools of the catalog to pools of this cluster; the key "" maps all others
	Follow    bool              // leave the volumes on standby, and pin their backups for the next call
	Overwrite bool              // snapshot and overwrite volumes that have content of their own
	Shares    bool              // share the snapshots as the backups record it, instead of listing those shares; Follow implies it

	// At, if set, restores the volumes that were not deleted by then, from their newest backups up to that time.
	// It changes no existing volume, and so excludes Follow and Overwrite. It adds no share.
	At time.Time
}

// RestoreAll makes the cluster match a catalog and the latest backups of its volumes. It applies only
// what is missing, so repeating it resumes an interrupted call or follows newer backups. It never
// deletes a volume. It also restores the volumes that have a backup but are missing from the catalog,
// and names the deleted ones. A volume that fails does not stop the others, but causes an error.
// So does a damaged base, without which its volume and its clones are still restored.
// The members of a group get their latest complete set; see restoregroup.go.
//
// Owners, limits, quotas and pools are restored only if c.User is root and may administer the cluster.
// Any other user gets only their own volumes. Those of a purged user go to root; see former.go.
func (c *Cluster) RestoreAll(ctx context.Context, from *backup.Repository, o RestoreAllOptions, w *backup.Work) ([]Result, error) {
	if o.rewinds() && (o.Follow || o.Overwrite) {
		return nil, errors.New("a restore to an earlier time can neither follow nor overwrite")
	}
	o.Directory = cmp.Or(o.Directory, "/")
	job := &clusterRestore{Cluster: c, RestoreAllOptions: o, from: from, work: w, paths: make(map[string]string)}
	return job.results.end(job.run(ctx))
}

// clusterRestore holds the state of one call to RestoreAll.
type clusterRestore struct {
	*Cluster
	RestoreAllOptions
	identity
	from    *backup.Repository
	work    *backup.Work
	results results
	machine string
	catalog *catalog
	groups  map[groupKey]*groupRestore
	clones  map[string][]volumeEntry // by the ID of their parent
	lacking map[string]error         // why a pool of the catalog could not be created, by its name
	serving map[string]bool          // owners with a volume that is in service here, and so does not follow

	freed     freedNames // the latest times in the repository or this cluster
	freedHere freedNames // those of this cluster

	mu        sync.Mutex
	paths     map[string]string // of the cluster's volumes, by the ID of the catalog entry that each is for; guarded by mu
	attempted []*volumeRestore  // guarded by mu

	waiting []waitingSetting // see patterns.go
}

func (job *clusterRestore) run(ctx context.Context) (err error) {
	if job.machine, err = os.Hostname(); err != nil {
		return err
	}
	if job.identity, err = job.identify(ctx); err != nil {
		return err
	}
	if job.cluster == "" {
		return errOld
	}
	if err := job.checkReplicas(ctx); err != nil {
		return err
	}
	if job.catalog, err = job.chooseCatalog(ctx); err != nil {
		return err
	}
	if err := job.findFreedNames(ctx); err != nil {
		return err
	}
	completeCatalog := job.addUncataloged
	if job.rewinds() {
		completeCatalog = job.rewind
	}
	unreadable, err := completeCatalog(ctx)
	if err != nil {
		return err
	}
	if err := job.backdateOwners(ctx); err != nil {
		return err
	}
	job.catalog.removeFormerUsers(job.freed)

	files, err := job.walk(ctx, "/", job.results.unlisted)
	if err != nil {
		return err
	}
	if job.rewinds() {
		job.catalog.keepGroupSchedules(files)
	}
	tree := newTree(files)
	matches := tree.match(job.catalog) // before entries are dropped, so that their volumes do not count as deleted
	sources := job.catalog.sourcesOf(matches)
	job.selectEntries()
	empty := job.checkNotEmpty()
	if followsCopies := job.Follow && job.hasCopies(tree); empty != nil && !followsCopies { // else their deletion is to be recorded
		return empty
	}
	if err := job.findServing(matches); err != nil {
		return err
	}
	if err := job.reachGateway(ctx); err != nil {
		return err
	}
	if err := job.restorePools(ctx, matches); err != nil {
		return err
	}
	unrevoked := job.revokeAccess(ctx, tree, sources)
	misplaced := job.arrange(ctx, tree, matches)
	// Quotas come first so that a failover finds them. They do not limit what root does to standby volumes.
	quotas := job.restoreQuotas(ctx)
	job.groups, job.clones = job.catalog.groups(), job.catalog.clonesByParent()
	if err := job.announce(ctx); err != nil {
		return err
	}
	if err = each(ctx, job.catalog.generations(), job.restoreVolume); err == nil {
		err = job.settleParents(ctx)
	}
	return errors.Join(err, empty, unrevoked, job.lostBases(), unreadable, misplaced, quotas, job.sendWaiting(ctx))
}

// foreign reports whether the caller may not restore the entries of an owner.
func (job *clusterRestore) foreign(owner string) bool { return !job.admin && owner != job.User }

// findServing sets job.serving. It fails if the cluster is in service and follows nothing, as after a
// failover: following would bring back the quotas, directories and deleted volumes of the other site.
func (job *clusterRestore) findServing(matches map[string]client.FileInfo) error {
	job.serving = make(map[string]bool)
	if !job.Follow || job.Overwrite {
		return nil
	}
	var serving []string
	follows := false
	for _, v := range job.catalog.Volumes {
		f, ok := matches[v.ID]
		switch state := stateOf(f); {
		case !ok || f.Readonly || f.Deleting:
		case state == "" || state == client.FailedOver:
			serving, job.serving[f.User] = append(serving, f.File), true
		case f.Restored.Snapshot != "":
			follows = true
		}
	}
	if follows || len(serving) == 0 {
		return nil
	}
	for _, volume := range serving {
		job.results.add(Result{Volume: volume}, errors.New("it is in service: to snapshot and overwrite it, "+phrase.Overwrite))
	}
	return errors.New("this cluster is in service, so nothing was changed")
}

// mirrors reports whether the catalog replaces the existing settings of an owner's directories and
// read-only volumes, which have no standby state of their own.
func (job *clusterRestore) mirrors(owner string) bool {
	return job.Overwrite || job.Follow && !job.serving[owner]
}

// selectEntries reduces the catalog to the directory and the owners that are to be restored.
func (job *clusterRestore) selectEntries() {
	c := job.catalog
	c.Volumes = slices.DeleteFunc(c.Volumes, func(v volumeEntry) bool { return !paths.Within(v.Path, job.Directory) })
	c.Directories = slices.DeleteFunc(c.Directories, func(d directoryEntry) bool {
		return job.foreign(d.Owner) || !paths.Within(d.Path, job.Directory) && !paths.Within(job.Directory, d.Path)
	})
	all := len(c.Volumes)
	c.Volumes = slices.DeleteFunc(c.Volumes, func(v volumeEntry) bool { return job.foreign(v.Owner) })
	if others := all - len(c.Volumes); others > 0 {
		job.Log.Warn("only an administrator can restore the volumes of other users", "user", job.User, "skipped", others)
	}
	if job.Directory == "/" && job.admin {
		return
	}
	owners := make(map[string]bool)
	for _, v := range c.Volumes {
		owners[v.Owner] = job.admin
	}
	c.Quotas = slices.DeleteFunc(c.Quotas, func(q quotaEntry) bool { return !owners[q.User] })
}

// checkNotEmpty fails if no volume is selected. An administrator's restore of the whole cluster may find none, but a
// standby site does so only for a cluster that the operator has named.
func (job *clusterRestore) checkNotEmpty() error {
	c := job.catalog
	whole := job.Directory == "/" && job.admin
	mayFollowWrongCluster := job.Follow && job.From == "" && len(c.Partial) == 0
	mayBeEmpty := whole && !mayFollowWrongCluster
	if len(c.Volumes) > 0 || mayBeEmpty {
		return nil
	}
	return fmt.Errorf("the catalog of cluster %s has no volumes in %s that %s may restore", c.Cluster, job.Directory, job.User)
}

// pool returns the pool of this cluster that stands for a pool of the catalog.
func (job *clusterRestore) pool(name string) string {
	return cmp.Or(job.Pools[name], job.Pools[""], name)
}

// restorePools creates the pools that are missing and not mapped. It fails if a new volume would have no pool.
// A standby site that follows already is not stopped by that, nor by a mapping that a move has outdated: only the
// new volumes without a pool fail.
func (job *clusterRestore) restorePools(ctx context.Context, matches map[string]client.FileInfo) error {
	found, err := get(ctx, job.Cluster, job.API.ListPools, client.ListPoolsRequest{})
	if err != nil {
		return err
	}
	exists := func(name string) bool {
		return slices.ContainsFunc(found.Pools, func(p client.Pool) bool { return p.Name == name })
	}
	following := job.Follow && len(matches) > 0
	for source, target := range job.Pools {
		var fault error
		if source != "" && !slices.ContainsFunc(job.catalog.Pools, func(p poolEntry) bool { return p.Name == source }) {
			fault = fmt.Errorf("the catalog has no pool %s to map", source)
		} else if !exists(target) {
			fault = fmt.Errorf("this cluster has no pool %s: create it first, or map to another one", target)
		}
		if fault != nil && !following {
			return fault
		}
		if fault != nil {
			job.Log.Warn("a value of --pool is out of date", "err", fault)
		}
	}
	job.lacking = make(map[string]error)
	for _, p := range job.catalog.Pools {
		needed := slices.ContainsFunc(job.catalog.Volumes, func(v volumeEntry) bool { return v.Pool == p.Name && matches[v.ID].File == "" })
		mapped := job.pool(p.Name) != p.Name
		if mapped || exists(p.Name) || !needed && (job.Directory != "/" || !job.admin) {
			continue
		}
		err := send(ctx, job.Cluster, job.API.CreatePool, client.CreatePoolRequest{Name: p.Name, Class: p.Class, Replicas: uint64(p.Replicas)})
		if err == nil {
			continue
		}
		job.lacking[p.Name] = fmt.Errorf("cannot create pool %s: %w; to use another pool instead, add --pool %[1]s=default", p.Name, err)
		switch {
		case !needed:
			job.Log.Warn("cannot create a pool that no volume needs", "pool", p.Name, "err", err)
		case !following:
			return job.lacking[p.Name]
		}
	}
	return nil
}

// restoreQuotas sets the catalog's quotas. It replaces existing ones only when following, because they
// may be newer in a cluster that is in service.
func (job *clusterRestore) restoreQuotas(ctx context.Context) error {
	if !job.admin {
		return nil
	}
	found, err := get(ctx, job.Cluster, job.API.ListQuotas, client.ListQuotasRequest{})
	if err != nil {
		return err
	}
	have := make(map[string]client.Quota)
	for _, q := range found.Quotas {
		have[q.User] = q
	}
	for _, want := range slices.Concat(job.catalog.Quotas, job.endedQuotas(found.Quotas)) {
		q, used := have[want.User], want.MaxUsed>>30
		if job.serving[want.User] || !job.Follow && (q.MaxSize != 0 || q.MaxUsed != 0) {
			continue
		}
		if q.MaxSize != 0 && want.MaxSize == 0 { // only a request without limits removes this one
			q, err = client.Quota{}, send(ctx, job.Cluster, job.API.SetQuota, client.SetQuotaRequest{For: want.User})
		}
		if err == nil && (q.MaxSize != want.MaxSize || q.MaxUsed != want.MaxUsed) {
			err = job.sendOrWait(ctx, waitingSetting{want.User, "a user's quota", func(ctx context.Context) error {
				return send(ctx, job.Cluster, job.API.SetQuota, client.SetQuotaRequest{For: want.User, Size: want.MaxSize >> 30, Used: &used})
			}})
		}
		if err != nil {
			return fmt.Errorf("set the quota of %s: %w", want.User, err)
		}
	}
	return nil
}

// tree tracks the paths of a cluster's volumes and directories while they are rearranged.
type tree struct {
	files   map[string]client.FileInfo // by path
	paths   map[string]string          // of the volumes, by ID
	matched map[string]bool            // IDs of the volumes that belong to an entry of the catalog

	disowned map[string]string // the former owners of the volumes that this run has given to root, by ID
}

func newTree(files []client.FileInfo) *tree {
	t := &tree{make(map[string]client.FileInfo), make(map[string]string), make(map[string]bool), make(map[string]string)}
	for _, f := range files {
		t.files[f.File], t.paths[f.ID] = f, f.File
	}
	return t
}

// match returns the volumes that belong to entries of a catalog, by the entry's ID, whatever their paths.
// A volume belongs to an entry if it is that volume or its source, or was restored from either.
func (t *tree) match(c *catalog) map[string]client.FileInfo {
	related := make(map[string]client.FileInfo) // by its own ID, and by that of its source
	for _, f := range t.files {
		if f.Restored != nil {
			related[f.Restored.Source] = f
		}
	}
	for _, f := range t.files {
		if f.Type == client.Volume {
			related[f.ID] = f
		}
	}
	matches := make(map[string]client.FileInfo)
	for _, bySource := range []bool{false, true} {
		for _, v := range c.Volumes {
			f, ok := related[v.ID]
			if bySource {
				f, ok = related[v.Source]
			}
			if ok && !t.matched[f.ID] && matches[v.ID].File == "" {
				matches[v.ID], t.matched[f.ID] = f, true
			}
		}
	}
	return matches
}

// sourcesOf returns the entries of the volumes that tree.match has returned, by the volume's ID.
func (c *catalog) sourcesOf(matches map[string]client.FileInfo) map[string]volumeEntry {
	sources := make(map[string]volumeEntry)
	for _, v := range c.Volumes {
		if f, ok := matches[v.ID]; ok {
			sources[f.ID] = v
		}
	}
	return sources
}

// arrange creates the catalog's directories, repeats the source's renames, and sets job.paths. It
// reports the volumes whose source is gone, and returns the first error of a directory or rename.
func (job *clusterRestore) arrange(ctx context.Context, t *tree, matches map[string]client.FileInfo) (problems error) {
	for _, d := range job.catalog.Directories {
		if err := job.restoreDirectory(ctx, t, d); err != nil && problems == nil {
			problems = fmt.Errorf("directory %s: %w", d.Path, err)
		}
	}
	ids := make(map[string]string) // of the cluster's volumes, by the ID of their entry
	for _, v := range job.catalog.Volumes {
		f, ok := matches[v.ID]
		if ok && (t.paths[f.ID] == v.Path || !job.movable(t, f)) {
			ids[v.ID] = f.ID
			continue
		}
		var err error
		// On the way back, the path may belong to a volume that the other site has deleted.
		if occupant := t.files[v.Path]; job.movable(t, occupant) || ok && job.replaced(t, occupant) && occupant.User == v.Owner {
			err = job.moveAside(ctx, t, occupant)
		}
		if ok && err == nil {
			err = job.rename(ctx, t, t.paths[f.ID], v.Path)
		}
		if err != nil && problems == nil {
			problems = fmt.Errorf("cannot give %s to the volume that has this path in the catalog: %w", v.Path, err)
		}
		if occupant := t.files[v.Path]; !ok && occupant.Type == client.Volume && occupant.ID != "" && !t.matched[occupant.ID] {
			f, ok, t.matched[occupant.ID] = occupant, true, true // an unrelated volume, which only Overwrite changes
		}
		if ok {
			ids[v.ID] = f.ID
		}
	}
	for source, id := range ids {
		job.paths[source] = t.paths[id]
	}
	for _, f := range t.files {
		if !t.matched[f.ID] && (job.movable(t, f) || job.replaced(t, f)) && paths.Within(f.File, job.Directory) {
			job.reportRemnant(ctx, t, f)
		}
	}
	return problems
}

// movable reports whether the restore may rename f.
func (job *clusterRestore) movable(t *tree, f client.FileInfo) bool {
	if job.rewinds() {
		return false
	}
	if t.disowned[f.ID] != "" {
		return true
	}
	standby := stateOf(f) == client.Standby
	return t.matched[f.ID] && (standby || job.Overwrite || f.Readonly && job.mirrors(f.User)) || standby && f.Restored.Cluster == job.catalog.Cluster
}

// replaced reports whether f is a volume that the catalog lacks, in a cluster that is being made a standby.
func (job *clusterRestore) replaced(t *tree, f client.FileInfo) bool {
	return job.Follow && job.Overwrite && f.ID != "" && !t.matched[f.ID]
}

// moveAside renames a volume to make room for another entry.
func (job *clusterRestore) moveAside(ctx context.Context, t *tree, f client.FileInfo) error {
	const maxPrefix = 200 // bytes, which leaves room for the suffix in a name
	name := path.Base(f.File)
	number, _, _ := strings.Cut(f.ID, "-")
	return job.rename(ctx, t, f.File, beside(f.File, strings.ToValidUTF8(name[:min(len(name), maxPrefix)], "")+".replaced-"+number))
}

func (job *clusterRestore) rename(ctx context.Context, t *tree, from, to string) error {
	if err := send(ctx, job.Cluster, job.API.Rename, client.RenameRequest{User: job.User, File: from, Destination: to}); err != nil {
		return err
	}
	f := t.files[from]
	delete(t.files, from)
	f.File = to
	t.files[to], t.paths[f.ID] = f, to
	return nil
}

// restoreDirectory creates a directory. An existing one changes its owner only if that is root, as it is
// after an interruption, or if the catalog replaces its settings.
func (job *clusterRestore) restoreDirectory(ctx context.Context, t *tree, d directoryEntry) error {
	if f := t.files[d.Path]; job.movable(t, f) || job.replaced(t, f) && f.User == d.Owner {
		if err := job.moveAside(ctx, t, f); err != nil {
			return err
		}
	}
	f, ok := t.files[d.Path]
	if ok && f.Type == client.Directory && d.implied {
		return nil
	}
	if !ok || f.Type != client.Directory {
		if err := send(ctx, job.Cluster, job.API.CreateDir, client.CreateDirRequest{User: job.User, File: d.Path}); err != nil {
			return err
		}
		f.User = job.User
		if d.formerOwner != "" {
			job.note(formerOwnerNote(d.Path, d.formerOwner))
		}
	}
	switch {
	case f.User == d.Owner:
	case job.admin && (f.User == root || job.mirrors(f.User) && job.mirrors(d.Owner)):
		return job.sendOrWait(ctx, waitingSetting{d.Owner, "the owner of " + d.Path, func(ctx context.Context) error {
			return send(ctx, job.Cluster, job.API.ChangeOwner, client.ChangeOwnerRequest{File: d.Path, Owner: d.Owner})
		}})
	default:
		job.Log.Warn("a directory has another owner in the catalog; to change it, use localsnap volume chown", "directory", d.Path, "owner", f.User, "catalog", d.Owner)
	}
	return nil
}

func (job *clusterRestore) restoreOwner(ctx context.Context, v volumeEntry, f client.FileInfo) error {
	if f.User == v.Owner {
		return nil
	}
	return send(ctx, job.Cluster, job.API.ChangeOwner, client.ChangeOwnerRequest{File: f.File, Owner: v.Owner})
}

// restoreSettings gives a volume the owner and settings of its source.
func (job *clusterRestore) restoreSettings(ctx context.Context, v volumeEntry, f client.FileInfo) error {
	have, user := describeVolume(f), job.User
	errs := []error{job.restoreOwner(ctx, v, f)}
	regroups := have.group() != v.group() && have.Group+v.Group != ""
	if regroups {
		errs = append(errs, job.regroup(ctx, v, f))
	}
	if v.implied {
		return errors.Join(errs...)
	}
	if have.Label != v.Label {
		errs = append(errs, send(ctx, job.Cluster, job.API.LabelFile, client.LabelFileRequest{User: user, File: f.File, Label: v.Label}))
	}
	errs = append(errs, job.restorePersistentVolume(ctx, v, f))
	switch {
	case have.schedule() == v.schedule() && !regroups:
	case v.Every == 0:
		errs = append(errs, send(ctx, job.Cluster, job.API.RemoveSchedule, client.RemoveScheduleRequest{User: user, File: f.File}))
	default:
		errs = append(errs, send(ctx, job.Cluster, job.API.SetSchedule, client.SetScheduleRequest{User: user, File: f.File, Every: v.Every, Keep: v.schedule().Keep, At: v.At}))
	}
	switch limit := (client.Limit{IOPS: v.IOPS, Bandwidth: v.Bandwidth, Burst: v.Burst}); {
	case limit == client.Limit{IOPS: have.IOPS, Bandwidth: have.Bandwidth, Burst: have.Burst}:
	case job.admin:
		errs = append(errs, send(ctx, job.Cluster, job.API.LimitFile, client.LimitFileRequest{User: user, File: f.File, Limit: limit}))
	default:
		job.Log.Warn("only an administrator can restore a rate limit", "volume", f.File)
	}
	if v.BackupAge != nil && (have.BackupAge == nil || *have.BackupAge != *v.BackupAge) {
		errs = append(errs, send(ctx, job.Cluster, job.API.ExpectBackup, client.ExpectBackupRequest{User: user, File: f.File, MaxAge: *v.BackupAge}))
	}
	errs = append(errs, job.restoreProtection(ctx, v, f))
	return errors.Join(errs...)
}

// schedule returns the entry's schedule with months as "mo". The API may refuse the "m" of a stored policy.
func (v volumeEntry) schedule() client.SnapshotSchedule {
	return client.SnapshotSchedule{Every: v.Every, Keep: retention.Display(v.Keep), At: v.At}
}

func (job *clusterRestore) restorePersistentVolume(ctx context.Context, v volumeEntry, f client.FileInfo) error {
	if v.PersistentVolume == nil || reflect.DeepEqual(v.PersistentVolume, f.PersistentVolume) {
		return nil
	}
	return send(ctx, job.Cluster, job.API.SetPersistentVolume, client.SetPersistentVolumeRequest{User: job.User, File: f.File, PersistentVolume: *v.PersistentVolume})
}

// restoreProtection gives a volume the protection of its source. Only a standby site ends a protection that is
// in force, because an administrator of this cluster may have added it after the backup.
func (job *clusterRestore) restoreProtection(ctx context.Context, v volumeEntry, f client.FileInfo) error {
	pending := f.Protection == client.ProtectionPending
	mayEnd := job.Follow || pending && !job.rewinds()

	change := job.API.ProtectFile
	switch {
	case v.Protected && f.Protection == "":
	case !v.Protected && f.Protection != "" && mayEnd:
		change = job.API.UnprotectFile
	default:
		return nil
	}

	if !job.admin {
		job.Log.Warn("only an administrator can restore the protection of a volume", "volume", f.File)
		return nil
	}
	return send(ctx, job.Cluster, change, client.ProtectFileRequest{File: f.File})
}
