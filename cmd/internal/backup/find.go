package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// latestName stands for the time of a volume's latest backup.
const latestName = "latest"

// fraction completes the layout of a time to the precision of a backup's.
const fraction = ".000000"

// matches reports whether text selects b; see [Repository.Find].
func (b Backup) matches(text string, local *time.Location) bool {
	when, ok := strings.CutPrefix(text, b.Volume+"@")
	if ok && when == "" { // as from an unset variable; the empty prefix would match all times
		return false
	}
	if !ok || when == latestName {
		return ok || text == b.Volume
	}
	for _, layout := range []string{displayLayout + "-07:00", displayLayout + "-0700", time.DateTime + " -0700"} {
		if t, err := time.Parse(layout, when); err == nil {
			when = t.UTC().Format(time.RFC3339Nano)
		}
	}
	if rest, inUTC := strings.CutSuffix(when, " UTC"); inUTC {
		when, local = rest, time.UTC
	}
	if strings.Contains(when, " ") {
		return hasFields(b.Time.In(local).Format(time.DateTime+fraction), when)
	}
	return hasFields(b.Time.UTC().Format(displayLayout+fraction), strings.TrimSuffix(when, "Z"))
}

// hasFields reports whether a formatted time starts with prefix, which must not end within a two-digit
// field: 2026-12-2 does not select the 26th.
func hasFields(formatted, prefix string) bool {
	const separators = "-T :"
	halfField := len(prefix) >= 2 && strings.Contains(separators, prefix[len(prefix)-2:len(prefix)-1])
	return strings.HasPrefix(formatted, prefix) && !halfField
}

// Identifies reports whether text, for which [Repository.Find] returned found, names the last of them
// unambiguously: as VOLUME@latest, or with a time that is exact to the second.
func Identifies(text string, found []Backup) bool {
	b := found[len(found)-1]
	when, ok := strings.CutPrefix(text, b.Volume+"@")
	// A local time occurs twice when daylight saving time ends.
	return ok && (when == latestName || len(when) >= len(displayLayout) && found[0].String() == b.String())
}

// dropPredecessors removes the backups of an owner's earlier volumes with the same path, as they exist
// after a volume has been restored under its old name. It fails if the newest backup is of a volume that
// another one has replaced, as when a lost site returns after a failover and its timer runs. It also
// fails if unrelated clusters have used the path, unless the newest backup is of the caller's cluster.
func (r *Repository) dropPredecessors(matches []*entry, cluster string) ([]*entry, error) {
	newest := slices.MaxFunc(matches, func(a, b *entry) int { return a.Time.Compare(b.Time) })
	if cluster == "" || newest.Cluster != cluster {
		if err := checkOneLineage(matches, newest, cluster); err != nil {
			return nil, err
		}
	}
	isOther := func(e *entry) bool { return e.ID != newest.ID && e.User == newest.User }
	// The volume has been in service since its oldest backup, or since it last took over.
	since := matches[slices.IndexFunc(matches, func(e *entry) bool { return e.ID == newest.ID })].Time
	if newest.SourceTime.After(since) {
		since = newest.SourceTime
	}
	var concurrent *entry
	for _, e := range slices.Backward(matches) {
		switch {
		case !isOther(e):
		case e.Source == newest.ID && e.SourceTime.After(newest.SourceTime):
			return nil, fmt.Errorf("the newest backup, %v, is of a volume that was replaced in a failover or restore, and the latest one of its replacement is %v; "+
				"select one with VOLUME@TIME, and stop the backups of the site that is out of service", newest.Backup, e.Backup)
		case concurrent == nil && e.Time.After(since):
			concurrent = e
		}
	}
	if concurrent != nil {
		r.log.Warn("two volumes with this path were backed up in the same period, as by two sites; to use the other one, name it as VOLUME@TIME",
			"using", newest.Backup, "other", concurrent.Backup)
	}
	return slices.DeleteFunc(matches, isOther), nil
}

// checkOneLineage fails, and lists the latest backup of each cluster, unless all matches are related to newest.
// Volumes are related if they are of one cluster, or if one was restored from the other. Backups of versions
// that did not record their cluster count as related. own is the caller's cluster, if it has one.
func checkOneLineage(matches []*entry, newest *entry, own string) error {
	clusters, volumes := map[string]bool{newest.Cluster: true}, make(map[string]bool)
	for known := -1; known < len(clusters)+len(volumes); {
		known = len(clusters) + len(volumes)
		for _, e := range matches {
			if clusters[e.Cluster] || volumes[e.ID] || e.Source != "" && volumes[e.Source] {
				clusters[e.Cluster], volumes[e.ID], volumes[e.Source] = true, true, true
			}
		}
	}
	if !slices.ContainsFunc(matches, func(e *entry) bool { return e.Cluster != "" && !clusters[e.Cluster] }) {
		return nil
	}
	latest := make(map[string]*entry) // by cluster
	for _, e := range matches {
		if last := latest[e.Cluster]; last == nil || e.Time.After(last.Time) {
			latest[e.Cluster] = e
		}
	}
	var candidates []string
	for cluster, e := range latest {
		origin := "cluster " + cmp.Or(cluster, "unknown")
		if cluster == own && own != "" {
			origin = "this cluster"
		}
		// Two clusters with the same schedule take their snapshots in the same second.
		candidates = append(candidates, fmt.Sprintf("%s@%sZ (%s)", e.Volume, e.Time.UTC().Format(displayLayout+fraction), origin))
	}
	slices.Sort(candidates)
	return fmt.Errorf("unrelated clusters have backed up a volume named %s; select one of %s", newest.Volume, strings.Join(candidates, ", "))
}

// Find returns the backups that match text, which is VOLUME, VOLUME@latest, or VOLUME@ followed by a
// time or its leading fields. A time is in UTC as in [Backup.String], or in RFC 3339 with a zone offset,
// or local if a space separates it from the date. The result has at least one element, and the latest
// backup is last. A base matches only if no other backup does.
//
// Matches from different volumes that had the same path are an error, except that VOLUME@latest selects
// among those of one owner the volume that was backed up last, unless another one has replaced that
// or is of an unrelated cluster.
//
// Find never substitutes an older backup. It returns a [ManifestError] if the latest match is
// unreadable or lost, and an error if a wrong date leaves open which match is the latest.
func (r *Repository) Find(ctx context.Context, text string) ([]Backup, error) {
	return r.FindFor(ctx, "", text)
}

// FindFor is [Repository.Find] for a restore into the cluster with the given UUID. If that cluster has made the
// newest backup, VOLUME@latest selects it even if unrelated clusters have used the path.
func (r *Repository) FindFor(ctx context.Context, cluster, text string) ([]Backup, error) {
	m, err := r.readManifests(ctx, backups)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(r.addLost(ctx, m), r.nameUnreadable(ctx, m)); err != nil {
		return nil, err
	}

	var misdated, matches []*entry
	for _, e := range m.entries() {
		switch {
		case e.Volume == "" || !e.matches(text, time.Local):
		case e.misdated:
			misdated = append(misdated, e)
		default:
			matches = append(matches, e)
		}
	}
	if others := without(matches, func(e *entry) bool { return e.IsBase() }); len(others) > 0 {
		matches = others
	}
	if err := m.checkNewest(matches); err != nil {
		return nil, err
	}
	if len(matches) > 0 && text == matches[0].Volume+"@"+latestName {
		matches, err = r.dropPredecessors(matches, cluster)
		if err != nil {
			return nil, err
		}
	}
	matches = append(misdated[:len(misdated):len(misdated)], matches...)
	if len(matches) == 0 {
		// An unreadable backup may be the one that is wanted, but it is not a match: do not wrap.
		if err := m.err(); err != nil {
			return nil, fmt.Errorf("%v has no backup %s that is readable; %v", r, text, err)
		}
		return nil, fmt.Errorf("%v has no backup %s", r, text)
	}
	latest := matches[len(matches)-1]
	var found []Backup
	for _, e := range matches {
		switch {
		case e.ID != latest.ID:
			return nil, fmt.Errorf("two volumes named %s have backups: %v (owner %s) and %v (owner %s); select one with VOLUME@TIME",
				latest.Volume, e.Backup, e.User, latest.Backup, latest.User)
		case e.misdated && !latest.misdated && e.object.Time.After(latest.object.Time):
			return nil, fmt.Errorf("cannot determine the latest backup: %v is dated in the future, and may or may not be newer than %v; select one with VOLUME@TIME",
				e.Backup, latest.Backup)
		case e.err == nil:
			found = append(found, e.Backup)
		}
	}
	if latest.err != nil {
		return nil, &ManifestError{latest.Backup, latest.err}
	}
	r.warnMisdated(misdated)
	if latest.Doubtful {
		r.log.Warn("this backup is doubtful: a later one found blocks that an earlier one had missed; prefer a later backup, or check the restored data", "backup", latest.Backup)
	}
	for _, e := range m.entries() {
		if e.Volume == "" && e.Time.After(latest.Time) {
			r.log.Warn("a newer backup is unreadable, and its volume is unknown", "using", latest.Backup, "err", e.err)
		}
	}
	return found, nil
}

// checkNewest returns a [ManifestError] if the newest of some matches is unreadable. It names the backup that is left.
func (m *manifests) checkNewest(matches []*entry) error {
	byTime := func(a, b *entry) int { return a.Time.Compare(b.Time) }
	if len(matches) == 0 {
		return nil
	}
	newest := slices.MaxFunc(matches, byTime)
	if newest.err == nil {
		return nil
	}

	err := &ManifestError{newest.Backup, newest.err}
	left := without(m.entries(), func(e *entry) bool {
		related := e.ID == newest.ID || e.Volume == newest.Volume
		return e.err != nil || !related || e.Time.After(newest.Time)
	})
	if len(left) == 0 {
		return err
	}

	older := slices.MaxFunc(left, byTime)
	if older.ID != newest.ID {
		return fmt.Errorf("%w, of an earlier volume with this path", withOlder(err, older.Backup))
	}
	return withOlder(err, older.Backup)
}
