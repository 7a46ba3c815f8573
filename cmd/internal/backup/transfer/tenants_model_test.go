package transfer

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var (
	tenantSeeds  = flag.Uint64("tenant-seeds", 1, "number of histories of TestTenantsAtTwoSites")
	tenantRounds = flag.Int("tenant-rounds", 1, "rounds in each of those histories; a round has each operation at least once")
)

// tenantNames are used again after each purge.
var tenantNames = []string{"ann", "bob"}

const (
	goldenVolume = "/golden"
	branchPrefix = "/branch-of-" // the tenant's ID follows
)

// keptBackups is the model's retention policy.
const keptBackups = 3

// Two sites share a repository, while tenants come and go. Once a run has recorded a purge or the end of a share, no
// later restore or follow run gives that access back unasked. The present tenants keep theirs, a failover activates
// exactly the volumes of the last run, and a prune deletes no backup that the policy or a catalog keeps.
//
// Tenants also reset their branches, which are clones of root's image. A branch's copy must always have the content of the last run.
//
// Each tenant has a unique ID, such as ann.3. That is the label of its volumes, and the name of its own directory.
func TestTenantsAtTwoSites(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for seed := range testseed.Range(t, *tenantSeeds) {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			t.Parallel()
			m := newTenants(t, seed)
			for range *tenantRounds {
				m.playRound()
			}
			m.backUpAll()
			m.follow()
			t.Log("counts:", m.counts)
		})
	}
}

// access is what the metadata of the site in service allows.
type access struct {
	tenants map[string]string // IDs, by name
	purged  map[string]bool   // by the tenant's ID
	guests  map[string]string // the tenant with which a snapshot is shared, by the snapshot's unique name
}

func (a access) clone() access {
	return access{maps.Clone(a.tenants), maps.Clone(a.purged), maps.Clone(a.guests)}
}

// A tenantSite also knows its own purges.
type tenantSite struct {
	*machine
	freed map[string]time.Time

	// revived means that the site has accepted older metadata, whose volumes may have lost their data.
	revived bool
	// lostClients means that the site has restored its metadata, so each volume counts as having lost a client.
	lostClients bool
}

// A savepoint is a backup of the metadata of the site in service.
type savepoint struct {
	file   string
	access access
	freed  map[string]time.Time
}

// tenants is one history.
type tenants struct {
	*tenantSite // in service
	standby     *tenantSite
	wayBack     bool // the standby site has not followed since it was in service
	store       *placetest.Memory
	random      *rand.Rand
	serial      int
	counts      map[string]int

	now   access
	saved savepoint

	// As the runs have recorded them.
	recorded  access
	cataloged []client.FileInfo
	branches  map[string]blocks  // their content, by path
	failed    map[string]Outcome // the volumes that the last run could not save
	everFreed map[string]time.Time
	runs      []time.Time // the ends of those of the site in service
}

func newTenants(t *testing.T, seed uint64) *tenants {
	newSite := func() *tenantSite { return &tenantSite{machine: newMachine(t), freed: make(map[string]time.Time)} }
	m := &tenants{
		tenantSite: newSite(), standby: newSite(), store: new(placetest.Memory), random: rand.New(rand.NewPCG(seed, 0)), counts: make(map[string]int),
		now: access{make(map[string]string), make(map[string]bool), make(map[string]string)}, everFreed: make(map[string]time.Time),
	}
	m.must(backup.Init(t.Context(), m.store, nil))
	repo, err := backup.Open(t.Context(), m.store, nil, time.Minute, m.Log)
	m.must(err)
	m.repo, m.standby.repo = repo, repo

	for _, name := range tenantNames {
		m.admit(name)
	}
	m.publishImage()
	m.shareSnapshot()
	m.save()
	for range 2 { // the second reset replaces a branch that has a copy
		m.resetBranch(tenantNames[0])
		m.backUpAll()
		m.follow()
	}
	return m
}

// playRound applies all operations in a random order.
func (m *tenants) playRound() {
	type operation struct {
		name  string
		count int
		apply func()
	}
	var round []operation
	for _, o := range []operation{
		{"new volume", 2, m.addVolume}, {"deletion", 2, m.deleteVolume}, {"share", 3, m.shareSnapshot}, {"end of a share", 2, m.endShare},
		{"purge and reuse", 3, m.replaceTenant}, {"backup", 6, m.backUpAll}, {"prune", 2, m.pruneAndCheck}, {"follow run", 4, m.follow},
		{"restore by time", 2, m.restoreEarlier}, {"restore of one", 3, m.restoreOne}, {"failover", 1, m.switchSites},
		{"saved metadata", 1, m.save}, {"restore of the metadata", 1, m.revive}, {"reset", 3, func() { m.resetBranch(m.anyName()) }},
	} {
		round = append(round, slices.Repeat([]operation{o}, o.count)...)
	}

	for _, i := range m.random.Perm(len(round)) {
		m.t.Log(round[i].name)
		m.counts[round[i].name]++
		round[i].apply()
	}
}

func (m *tenants) oneIn(n int) bool { return m.random.IntN(n) == 0 }

func (m *tenants) anyName() string { return tenantNames[m.random.IntN(len(tenantNames))] }

func (m *tenants) unique(prefix string) string {
	m.serial++
	return fmt.Sprint(prefix, ".", m.serial)
}

func (s *site) files() []client.FileInfo {
	files, err := s.walk(s.t.Context(), "/", nil)
	s.must(err)
	return files
}

// inService returns the volumes that are not on standby.
func (s *site) inService() []client.FileInfo {
	return slices.DeleteFunc(s.files(), func(f client.FileInfo) bool { return f.Type != client.Volume || stateOf(f) == client.Standby })
}

// anyVolume returns a volume of a present tenant that the last run could save, if there is one.
func (m *tenants) anyVolume() (f client.FileInfo, found bool) {
	volumes := slices.DeleteFunc(m.inService(), func(f client.FileInfo) bool { return f.User == root || m.failed[f.File] == Failed })
	if len(volumes) == 0 {
		return f, false
	}
	return volumes[m.random.IntN(len(volumes))], true
}

// admit gives a name to a new tenant. Its first volume has the same path as that of the former tenant, if that is free.
func (m *tenants) admit(name string) {
	id := m.unique(name)
	m.now.tenants[name] = id
	m.must(m.API.CreateDir(m.t.Context(), client.CreateDirRequest{User: name, File: "/" + id}))

	volume := "/data-of-" + name
	if _, err := m.volume(m.t.Context(), volume); err == nil {
		volume = "/" + id + "/data"
	}
	m.createVolume(name, volume)
}

func (m *tenants) createVolume(name, volume string) {
	ctx := m.t.Context()
	m.must(m.API.CreateFile(ctx, client.CreateFileRequest{User: name, File: volume, Bytes: 1 << 20}),
		m.API.LabelFile(ctx, client.LabelFileRequest{User: name, File: volume, Label: m.now.tenants[name]}))
	m.write(volume, 0, 1, 1)
}

func (m *tenants) addVolume() {
	name := m.anyName()
	m.createVolume(name, "/"+m.unique("volume"))
}

func (m *tenants) publishImage() {
	ctx := m.t.Context()
	m.must(m.API.CreateFile(ctx, client.CreateFileRequest{User: root, File: goldenVolume, Bytes: 1 << 20}))
	m.write(goldenVolume, 0, 2, 1)
	_, err := m.API.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: root, File: goldenVolume, Name: "image"})
	m.must(err, m.API.ShareSnapshot(ctx, client.ShareSnapshotRequest{User: root, File: goldenVolume, Name: "image", All: true}))
}

// resetBranch resets a tenant's branch, which it first creates if necessary. It then writes a block that no other branch has.
func (m *tenants) resetBranch(name string) {
	ctx, tenant := m.t.Context(), m.now.tenants[name]
	branch := branchPrefix + tenant

	old, err := m.volume(ctx, branch)
	if client.Refused(err, client.NotExist) {
		_, err = m.API.Clone(ctx, client.CloneRequest{User: name, File: goldenVolume, Name: "image", Destination: branch, Label: tenant})
		m.must(err)
		old, err = m.volume(ctx, branch)
	}
	m.must(err)

	_, err = m.API.ResetClone(ctx, client.ResetCloneRequest{User: name, File: branch, ID: old.ID, To: goldenVolume + "@image"})
	hasSnapshots := client.Refused(err, client.UnderSnapshot) && len(m.images(branch)) > 0
	awaitsClients := client.Refused(err, client.Occupied) && m.lostClients
	restoredAlone := client.Refused(err, client.NotSupported) && old.Restored != nil && old.Status == client.FileDone
	if hasSnapshots || awaitsClients || restoredAlone {
		m.counts["refused reset"]++
		return
	}
	m.must(err)

	if got, want := m.read(branch), m.read(goldenVolume+"@image"); !maps.Equal(got, want) {
		m.t.Fatalf("after its reset, %s has %v, want %v", branch, got, want)
	}
	m.serial++
	m.write(branch, int64(m.serial%256), 1, 2)
	m.counts["checked: reset"]++
}

func (m *tenants) deleteVolume() {
	if f, found := m.anyVolume(); found {
		m.destroy(f, m.oneIn(2))
	}
}

func (m *tenants) shareSnapshot() {
	f, found := m.anyVolume()
	if !found {
		return
	}
	ctx, name := m.t.Context(), m.unique("shared")
	guest := tenantNames[1-slices.Index(tenantNames, f.User)]

	_, err := m.API.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: f.User, File: f.File, Name: name})
	if err != nil && m.revived {
		return
	}
	m.must(err, m.API.ShareSnapshot(ctx, client.ShareSnapshotRequest{User: f.User, File: f.File, Name: name, With: []string{guest}}))
	m.now.guests[name] = m.now.tenants[guest]
}

func (s *site) sharedSnapshots(volume string) []client.Snapshot {
	return slices.DeleteFunc(s.images(volume), func(n client.Snapshot) bool { return !n.Shared() })
}

func (m *tenants) endShare() {
	for _, f := range m.inService() {
		if shared := m.sharedSnapshots(f.File); len(shared) > 0 && f.File != goldenVolume {
			m.must(m.API.UnshareSnapshot(m.t.Context(), client.UnshareSnapshotRequest{User: root, UUID: shared[0].UUID}))
			delete(m.now.guests, shared[0].Name)
			return
		}
	}
}

func (m *tenants) replaceTenant() {
	name := m.anyName()
	m.purge(name)
	m.now.purged[m.now.tenants[name]], m.freed[name] = true, time.Now()
	m.admit(name)
}

// allow fails the test for each failed volume, unless a restore of the metadata has cost data, or the volume's path is taken.
func (m *tenants) allow(results []Result, err error) map[string]Outcome {
	m.t.Helper()
	tolerated := false
	for _, r := range results {
		if r.Outcome != Failed {
			continue
		}
		if tolerated = m.revived || m.standby.revived || strings.Contains(r.Note, "has this path"); !tolerated {
			m.t.Fatalf("%s has failed: %s", r.Volume, r.Note)
		}
		m.t.Logf("  %s has failed: %s", r.Volume, r.Note)
		m.counts["tolerated failure"]++
	}
	if !tolerated {
		m.must(err)
	}
	return outcomes(results)
}

func (m *tenants) backUpAll() {
	m.failed = m.allow(m.BackupAll(m.t.Context(), "/", m.repo, new(backup.Work)))
	m.recorded, m.cataloged, m.runs = m.now.clone(), m.inService(), append(m.runs, time.Now())

	m.branches = make(map[string]blocks)
	for _, f := range m.cataloged {
		if strings.HasPrefix(f.File, branchPrefix) && m.failed[f.File] == BackedUp {
			m.branches[f.File] = m.read(f.File)
		}
	}

	for name, t := range m.freed {
		if t.After(m.everFreed[name]) {
			m.everFreed[name] = t
		}
	}
}

func (m *tenants) pruneAndCheck() {
	ctx := m.t.Context()
	before, err := m.repo.List(ctx)
	m.must(err)
	m.must(failed(m.repo.Prune(ctx, func(times []time.Time) []bool {
		kept := make([]bool, len(times))
		for i := range min(keptBackups, len(kept)) {
			kept[i] = true
		}
		return kept
	})))

	claimed := make(map[int64]bool) // the times of the snapshots whose shares the last run has recorded
	catalogs, err := readCatalogs(ctx, m.repo, m.clusterID())
	m.must(err)
	for _, v := range catalogs[0].Volumes {
		for _, share := range v.Shares {
			claimed[share.Time.UnixMicro()] = true
		}
	}

	newer := make(map[string]int) // ordinary backups, by the volume's ID
	slices.SortFunc(before, func(a, b backup.Backup) int { return b.Time.Compare(a.Time) })
	for _, b := range before {
		kept := claimed[b.Time.UnixMicro()]
		if !b.IsBase() {
			newer[b.ID]++
			kept = kept || newer[b.ID] <= keptBackups
		}
		if _, err := m.repo.At(ctx, b.ID, b.Time); kept && err != nil {
			m.t.Fatalf("the prune has deleted %v: %v", b, err)
		}
		if kept {
			m.counts["checked: kept backup"]++
		}
	}
}

// follow updates the standby site, and checks it against the last run.
func (m *tenants) follow() {
	b := m.standby
	results, err := b.RestoreAll(m.t.Context(), m.repo, RestoreAllOptions{From: m.clusterID(), Follow: true, Overwrite: m.wayBack}, new(backup.Work))
	updated := m.allow(results, err)

	for _, f := range b.files() {
		m.checkRevoked(b, f)
	}
	for _, source := range m.cataloged {
		if updated[source.File] != Failed {
			m.checkCopy(source)
		}
	}

	if m.wayBack { // as the manual says: delete the volumes that the other site has deleted
		for _, f := range b.inService() {
			b.destroy(f, true)
		}
		m.wayBack = slices.Contains(slices.Collect(maps.Values(updated)), Failed)
	}
}

// checkRevoked checks that a file of the standby site gives no access whose end the last run has recorded.
func (m *tenants) checkRevoked(b *tenantSite, f client.FileInfo) {
	tenant := f.Label
	if f.Type == client.Directory {
		tenant = path.Base(f.File)
	}
	if m.recorded.purged[tenant] {
		m.counts["checked: file of a purged tenant"]++
		if f.User != root {
			m.t.Fatalf("%s of the purged tenant %s belongs to %s", f.File, tenant, f.User)
		}
	}
	if f.Type == client.Directory || f.File == goldenVolume {
		return
	}
	if stateOf(f) == client.Standby && f.Restored.Time != 0 && micros(f.Restored.Time).Before(m.everFreed[f.User]) { // even if the source has forgotten the purge
		m.t.Fatalf("%s belongs to %s, but has a backup from before that name became free", f.File, f.User)
	}

	for _, n := range b.images(f.File) {
		guest, lasts := m.recorded.guests[n.Name]
		if lasts && !m.recorded.purged[guest] && !m.recorded.purged[tenant] {
			continue
		}
		m.counts["checked: ended share"]++
		if n.Shared() {
			m.t.Fatalf("%s@%s is shared with %v, although that share has ended", f.File, n.Name, n.SharedWith)
		}
	}
}

// checkCopy checks the copy of a volume that the last run has listed.
func (m *tenants) checkCopy(source client.FileInfo) {
	if m.failed[source.File] != BackedUp {
		return
	}
	m.counts["checked: copy"]++

	f := m.standby.info(source.File)
	if f.User != source.User || f.Label != source.Label || stateOf(f) != client.Standby || f.Restored.SourceDeleted {
		m.t.Fatalf("the copy of %+v is %+v with %+v", source, f, f.Restored)
	}
	if f.HasShares != source.HasShares {
		m.t.Fatalf("the copy of %s has the shares %+v", source.File, m.standby.sharedSnapshots(f.File))
	}
	if want, isBranch := m.branches[source.File]; isBranch {
		m.counts["checked: content of a branch"]++
		if got := m.standby.read(source.File); !maps.Equal(got, want) {
			m.t.Fatalf("the copy of %s has %v, want %v", source.File, got, want)
		}
	}
}

// checkOwner checks a volume that was restored from a backup.
func (m *tenants) checkOwner(at *tenantSite, volume string, from backup.Backup) {
	want := from.User
	if from.Time.Before(m.everFreed[want]) || from.Time.Before(at.freed[want]) {
		want = root
		m.counts["checked: restore for a purged tenant"]++
	} else {
		m.counts["checked: other restore"]++
	}

	if f := at.info(volume); f.User != want || f.HasShares {
		m.t.Fatalf("%v of %s was restored as %+v, want the owner %s and no shares", from, from.User, f, want)
	}
}

// restoreEarlier returns the site in service to the end of an earlier run.
func (m *tenants) restoreEarlier() {
	ctx := m.t.Context()
	results, err := m.RestoreAll(ctx, m.repo, RestoreAllOptions{From: m.clusterID(), At: m.runs[m.random.IntN(len(m.runs))]}, new(backup.Work))
	if err != nil && strings.Contains(err.Error(), "has no backup to restore") { // all were pruned
		return
	}

	for volume, outcome := range m.allow(results, err) {
		if outcome != Restored && outcome != Updated {
			continue
		}
		f := m.info(volume)
		b, err := m.repo.At(ctx, f.Restored.Source, micros(f.Restored.Time))
		m.must(err)
		m.checkOwner(m.tenantSite, volume, b)
		if f.User != root && f.Label != m.now.tenants[f.User] { // a restore of the metadata or a failover has forgotten that tenant
			m.destroy(f, true)
		}
	}
	for _, f := range m.files() {
		if f.Type == client.Directory && m.now.purged[path.Base(f.File)] && f.User != root {
			m.t.Fatalf("the directory %s of a purged tenant belongs to %s", f.File, f.User)
		}
	}
}

// restoreOne restores any backup at either site.
func (m *tenants) restoreOne() {
	ctx, at := m.t.Context(), m.tenantSite
	if m.oneIn(2) {
		at = m.standby
	}
	all, err := m.repo.List(ctx)
	m.must(err)

	b := all[m.random.IntN(len(all))]
	m.must(at.Restore(ctx, b, m.repo, "/single", new(backup.Work)))
	m.checkOwner(at, "/single", b)
	at.destroy(at.info("/single"), true)
}

// switchSites fails over, which loses the changes since the last run.
func (m *tenants) switchSites() {
	m.follow()
	b := m.standby
	for _, f := range b.files() { // as the failover advises
		if stateOf(f) == client.Standby && f.Restored.Snapshot == "" {
			held, err := b.reservations(m.t.Context(), f.File)
			m.must(err)
			for _, r := range held {
				m.must(b.unreserve(m.t.Context(), r))
			}
			b.destroy(f, true)
		}
	}

	results, err := b.Failover(m.t.Context(), "/")
	m.must(err)
	for _, r := range results {
		listed := slices.ContainsFunc(m.cataloged, func(f client.FileInfo) bool { return f.File == r.Volume })
		if r.Outcome == Activated && !listed {
			m.t.Fatalf("the failover has activated %s, which the last run has found deleted", r.Volume)
		}
		if r.SourceDeleted {
			m.counts["checked: left on standby"]++
		}
	}

	m.tenantSite, m.standby, m.wayBack = b, m.tenantSite, true
	m.now, m.runs = m.recorded.clone(), nil
	m.save()
	m.backUpAll()
}

func (m *tenants) save() {
	m.saved = m.savepoint()
}

func (m *tenants) savepoint() savepoint {
	return savepoint{m.saveMetadata(), m.now.clone(), maps.Clone(m.freed)}
}

// revive restores older metadata, while the timers keep running. The operator then accepts it, or restores the right one.
func (m *tenants) revive() {
	chosen := m.savepoint()
	m.restoreMetadata(m.saved.file)
	m.lostClients = true

	before := m.store.Objects()
	_, err := m.BackupAll(m.t.Context(), "/", m.repo, new(backup.Work))
	if !errors.Is(err, ErrUnaccepted) || !reflect.DeepEqual(before, m.store.Objects()) {
		m.t.Fatalf("a run before the acceptance has changed the repository, or ended with: %v", err)
	}
	m.pruneAndCheck()
	m.follow()

	if m.oneIn(2) {
		m.counts["older metadata accepted"]++
		chosen, m.revived = m.saved, true
	} else {
		m.restoreMetadata(chosen.file)
	}
	m.acceptRestore()
	m.now, m.freed = chosen.access.clone(), maps.Clone(chosen.freed)
	m.save()
}
