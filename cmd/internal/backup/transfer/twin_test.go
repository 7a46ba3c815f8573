package transfer

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var (
	twinSeeds  = flag.Uint64("twin-seeds", 1, "number of histories of TestImageVolumeAndTwin")
	twinRounds = flag.Int("twin-rounds", 1, "rounds in each of those histories; a round has each operation at least once")
)

const (
	twinBlocks   = 16 << 10 // the size of both volumes
	failedBlocks = 1024     // written by each failed draft, which is more than all saves write
	twinGuest    = "web"
)

// An image volume is as safe as an ordinary one. Its twin is an ordinary volume that is given the content of each
// newest image, and both get the same random operations. No image ever changes. Each restore gives both volumes the same
// content, path and owner. In the end, no failed draft takes space.
func TestImageVolumeAndTwin(t *testing.T) {
	if tier.Short() {
		t.Skip("starts three clusters")
	}
	t.Parallel()
	for seed := range testseed.Range(t, *twinSeeds) {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			m := newTwins(t, seed)
			if seed%2 == 1 { // in a round, a move or a failover usually ends the clones before their flatten
				m.saveImage()
				m.failDraft(true)
				m.flatten()
				m.checkImages()
			}
			for range *twinRounds {
				m.playRound()
			}
			m.checkFailedDraftsAreFreed()
		})
	}
}

// twinState describes both volumes at one time.
type twinState struct {
	suffix  string // of both paths
	owner   string
	content blocks
}

func (v twinState) image() string   { return "/twins/image" + v.suffix }
func (v twinState) twin() string    { return "/twins/twin" + v.suffix }
func (v twinState) paths() []string { return []string{v.image(), v.twin()} }

// twins is one history.
type twins struct {
	*site          // in service
	standby, spare *site
	random         *rand.Rand

	now      twinState
	saved    map[string]blocks   // the content of each image, by its UUID
	backedUp map[int64]twinState // by the time of the twin's backup, in microseconds

	cataloged  twinState // at the latest run of a job
	last       twinState // at the latest backup
	lastGuests string    // of the newest image at that backup
}

// newTwins creates both volumes as clones, so that a flatten has work to do.
func newTwins(t *testing.T, seed uint64) *twins {
	m := &twins{
		site: newSite(t), standby: newSite(t), spare: newSite(t), random: rand.New(rand.NewPCG(seed, 0)),
		now: twinState{owner: "ann"}, saved: make(map[string]blocks), backedUp: make(map[int64]twinState),
	}
	ctx, at := t.Context(), new(placetest.Memory)
	m.must(backup.Init(ctx, at, nil))
	repo, err := backup.Open(ctx, at, nil, time.Minute, m.Log)
	m.must(err)
	for _, s := range []*site{m.site, m.standby, m.spare} {
		s.repo = repo
		polltest.Await(t, "a second pool", func() bool { return s.API.CreatePool(ctx, client.CreatePoolRequest{Name: "other", Replicas: 1}) == nil })
	}

	m.must(m.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: "/twins"}),
		m.API.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/parent", Bytes: twinBlocks * 4096}))
	m.write("/parent", 0, 8, 100)
	for _, volume := range m.now.paths() {
		m.must(failed(m.API.Clone(ctx, client.CloneRequest{User: "ann", Source: "/parent", Destination: volume, Lazy: true})))
		m.write(volume, 2, 4, 101)
	}
	m.now.content = m.read(m.now.twin())
	m.must(failed(m.API.EnableImages(ctx, client.EnableImagesRequest{User: "ann", File: m.now.image()})))
	m.checkImages()
	m.runJob("long", 3)
	return m
}

// playRound applies all operations in a random order.
func (m *twins) playRound() {
	type operation struct {
		name  string
		count int
		apply func()
	}
	var round []operation
	for _, o := range []operation{
		{"save", 5, m.saveImage}, {"deletion of an image", 3, m.deleteImage},
		{"failed draft", 2, func() { m.failDraft(false) }}, {"failed fresh draft", 2, func() { m.failDraft(true) }},
		{"flatten", 1, m.flatten}, {"move", 1, m.move}, {"rename", 2, m.rename}, {"chown", 2, m.chown}, {"recycle bin", 1, m.recycle},
		{"short job", 3, func() { m.runJob("short", 1) }}, {"long job", 2, func() { m.runJob("long", 3) }}, {"backup by hand", 2, m.backUpBoth},
		{"restore of @latest", 2, m.restoreLatest}, {"restore of all", 2, m.restoreAll}, {"restore to a time", 2, m.restoreEarlier},
		{"standby update", 3, m.follow}, {"failover", 2, m.switchSites},
	} {
		round = append(round, slices.Repeat([]operation{o}, o.count)...)
	}

	for _, i := range m.random.Perm(len(round)) {
		m.t.Log(round[i].name)
		round[i].apply()
		m.checkImages()
	}
}

func (m *twins) oneIn(n int) bool { return m.random.IntN(n) == 0 }

// patiently repeats a request while a gateway still has the volume open.
func (s *site) patiently(do func() error) {
	s.t.Helper()
	s.must(s.whileOccupied(s.t.Context(), do))
}

func (s *site) clusterID() string {
	who, err := s.identify(s.t.Context())
	s.must(err)
	return who.cluster
}

// checkImages checks the present content of both volumes, and that no image has changed.
func (m *twins) checkImages() {
	m.t.Helper()
	for _, image := range m.images(m.now.image()) {
		got := m.read(image.File + "@" + image.Name)
		if want, known := m.saved[image.UUID]; known && !maps.Equal(got, want) {
			m.t.Fatalf("image %s has changed from %v to %v", image.Name, want, got)
		}
		m.saved[image.UUID] = got
	}
	m.wantTwins(m.now)
}

// wantTwins checks both volumes in a cluster.
func (s *site) wantTwins(want twinState) {
	s.t.Helper()
	image, twin := s.info(want.image()), s.info(want.twin())
	if image.Image == nil || image.User != want.owner || twin.User != want.owner {
		s.t.Fatalf("the volumes are %+v and %+v, want an image volume and its twin of %s", image, twin, want.owner)
	}
	for _, export := range []string{twin.File, image.File + "@" + image.Image.Newest} {
		if got := s.read(export); !maps.Equal(got, want.content) {
			s.t.Fatalf("%s has %v, want %v", export, got, want.content)
		}
	}
}

// setContent gives the twin the content of a new newest image.
func (m *twins) setContent(content blocks) {
	either := maps.Clone(m.now.content)
	maps.Copy(either, content)
	for at := range either {
		if content[at] != m.now.content[at] {
			m.write(m.now.twin(), at, 1, content[at])
		}
	}
	m.now.content = content
}

// startJob begins a draft that is fresh, or has the content of any image. It returns that content too.
func (m *twins) startJob(fresh bool) (draft client.Reservation, content blocks) {
	ctx := m.t.Context()
	request := client.BeginDraftRequest{User: m.now.owner, File: m.now.image(), Machine: "m", Device: uuid.NewString(), ExpiresIn: 3600, Keep: 1 + m.random.IntN(3)}
	if m.oneIn(2) {
		request.With = []string{twinGuest}
	}
	switch images := m.images(request.File); {
	case fresh:
		request.Fresh, content = true, blocks{}
	case m.oneIn(3):
		base := images[m.random.IntN(len(images))]
		request.Name, content = base.Name, maps.Clone(m.saved[base.UUID])
	default:
		content = maps.Clone(m.now.content)
	}

	m.patiently(func() (err error) { draft, err = m.API.BeginDraft(ctx, request); return err })
	if draft.Mark == client.Formatting { // the fresh draft of a clone shows old content
		m.write(draft.Export(), 0, twinBlocks, 0)
		m.must(m.API.MarkFile(ctx, client.MarkFileRequest{User: m.now.owner, UUID: draft.UUID}))
	}
	return draft, content
}

func (m *twins) saveImage() {
	draft, content := m.startJob(m.oneIn(3))
	for _, first := range []int64{0, twinBlocks - 8} {
		at := first + m.random.Int64N(8)
		content[at] = byte(1 + m.random.IntN(unsaved-1))
		m.write(draft.Export(), at, 1, content[at])
	}
	m.must(failed(m.API.SaveDraft(m.t.Context(), client.SaveDraftRequest{User: m.now.owner, UUID: draft.UUID})))
	m.setContent(content)
}

func (m *twins) failDraft(fresh bool) {
	draft, _ := m.startJob(fresh)
	m.write(draft.Export(), 0, failedBlocks, unsaved)
	if m.oneIn(4) {
		m.runJob("short", 1)
	}
	m.must(m.unreserve(m.t.Context(), draft), m.awaitIdle(m.now.image()))
}

// deleteImage deletes the newest image or another one, but never the last.
func (m *twins) deleteImage() {
	images := m.images(m.now.image())
	i := len(images) - 1
	if i == 0 {
		return
	}
	if m.oneIn(3) {
		i = m.random.IntN(i)
	}

	deferred := m.oneIn(2)
	m.patiently(func() error {
		return m.API.DeleteSnapshot(m.t.Context(), client.DeleteSnapshotRequest{User: m.now.owner, UUID: images[i].UUID, Deferred: deferred, Held: !deferred})
	})
	images = slices.Delete(images, i, i+1)
	m.setContent(m.saved[images[len(images)-1].UUID])
}

func (m *twins) flatten() {
	for _, volume := range m.now.paths() {
		if m.info(volume).Status != client.Unflattened {
			continue
		}
		m.must(m.API.Flatten(m.t.Context(), client.FlattenRequest{User: m.now.owner, File: volume}))
		polltest.Await(m.t, "the flatten", func() bool {
			status := m.info(volume).Status
			return status != client.Unflattened && status != client.Flattening
		})
	}
}

func (m *twins) move() {
	ctx, pool := m.t.Context(), defaultPool
	if poolOf(m.info(m.now.twin())) == pool {
		pool = "other"
	}
	for _, volume := range m.now.paths() {
		m.patiently(func() error {
			return failed(m.API.QueueMove(ctx, client.QueueMoveRequest{File: volume, Pool: pool, Fill: true}))
		})
	}
	for _, volume := range m.now.paths() {
		polltest.Await(m.t, "the move", func() bool { return poolOf(m.info(volume)) == pool })
	}
}

func (m *twins) rename() {
	old := m.now.paths()
	m.now.suffix += "x"
	for i, volume := range m.now.paths() {
		m.patiently(func() error {
			return m.API.Rename(m.t.Context(), client.RenameRequest{User: root, File: old[i], Destination: volume})
		})
	}
}

func (m *twins) chown() {
	m.now.owner = map[string]string{"ann": "bob", "bob": "eve", "eve": "ann"}[m.now.owner]
	for _, volume := range m.now.paths() {
		m.patiently(func() error {
			return m.API.ChangeOwner(m.t.Context(), client.ChangeOwnerRequest{File: volume, Owner: m.now.owner})
		})
	}
}

// recycle deletes both volumes, and restores them from the recycle bin.
func (m *twins) recycle() {
	ctx := m.t.Context()
	for _, s := range m.images(m.now.twin()) { // from the way back
		m.must(m.API.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: root, UUID: s.UUID}))
	}
	for _, volume := range m.now.paths() {
		f := m.info(volume)
		m.patiently(func() error {
			return m.API.DeleteFile(ctx, client.DeleteFileRequest{User: root, File: volume, Images: f.Image != nil})
		})
		found, err := m.API.ListFile(ctx, client.ListFileRequest{User: root, ID: f.ID})
		m.must(err)
		m.must(m.API.RestoreFile(ctx, client.RestoreFileRequest{User: root, File: found.FileInfos[0].File}))
	}
}

// runJob backs up both volumes, and prunes all but the job's last backups.
func (m *twins) runJob(name string, keep int) {
	m.Job = name
	m.backUp("/twins")
	m.Job, m.cataloged = "", m.now

	keepLast := func(times []time.Time) []bool {
		kept := make([]bool, len(times))
		for i := range kept {
			kept[i] = i < keep
		}
		return kept
	}
	m.must(failed(m.repo.PruneWith(m.t.Context(), backup.PruneOptions{Keep: keepLast, Job: &backup.Job{Cluster: m.clusterID(), Name: name}})))
	m.recordBackups()
}

func (m *twins) backUpBoth() {
	for _, volume := range m.now.paths() {
		m.backUpByHand(volume)
	}
	m.recordBackups()
}

func (m *twins) recordBackups() {
	m.backedUp[m.latest(m.now.twin()).Time.UnixMicro()] = m.now
	m.last, m.lastGuests = m.now, m.guests(m.now.image())
	m.pairedBackups()
}

// pairedBackups returns the backups of both volumes without the bases, oldest first. The two lists must correspond.
func (m *twins) pairedBackups() (ofImage, ofTwin []backup.Backup) {
	all, err := m.repo.List(m.t.Context())
	m.must(err)
	slices.SortFunc(all, func(a, b backup.Backup) int { return a.Time.Compare(b.Time) })
	for _, b := range all {
		switch {
		case b.IsBase():
		case strings.HasPrefix(path.Base(b.Volume), "image"):
			ofImage = append(ofImage, b)
		default:
			ofTwin = append(ofTwin, b)
		}
	}

	corresponds := func(image, twin backup.Backup) bool {
		want := m.backedUp[twin.Time.UnixMicro()]
		return image.Volume == want.image() && image.User == want.owner && image.Job == twin.Job
	}
	if !slices.EqualFunc(ofImage, ofTwin, corresponds) {
		m.t.Fatalf("the backups differ in number, path, owner or job:\n%v\n%v", ofImage, ofTwin)
	}
	return ofImage, ofTwin
}

func (m *twins) restoreLatest() {
	ctx := m.t.Context()
	_, imageErr := m.Find(ctx, m.repo, m.last.image()+"@latest")
	_, twinErr := m.Find(ctx, m.repo, m.last.twin()+"@latest")
	if imageErr != nil && twinErr != nil && strings.Contains(twinErr.Error(), "two volumes named") {
		return // the two sites have used the path with different owners
	}

	m.must(m.spare.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: "/twins"}))
	for _, volume := range m.last.paths() {
		found, err := m.Find(ctx, m.repo, volume+"@latest")
		m.must(err)
		m.must(m.spare.Restore(ctx, found[len(found)-1], m.repo, volume, new(backup.Work)))
	}
	m.checkSpare(m.last)
}

func (m *twins) restoreAll() {
	m.restoreTo(m.spare, RestoreAllOptions{From: m.clusterID(), Shares: true})
	m.checkSpare(m.restorable())
}

func (m *twins) restoreEarlier() {
	ofImage, ofTwin := m.pairedBackups()
	i := m.random.IntN(len(ofTwin))
	at := slices.MaxFunc([]time.Time{ofImage[i].Time, ofTwin[i].Time}, time.Time.Compare)
	m.restoreTo(m.spare, RestoreAllOptions{From: ofTwin[i].Cluster, At: at})
	m.checkSpare(m.backedUp[ofTwin[i].Time.UnixMicro()])
}

func (m *twins) restoreTo(s *site, o RestoreAllOptions) {
	m.t.Helper()
	m.must(failed(s.RestoreAll(m.t.Context(), m.repo, o, new(backup.Work))))
}

// restorable returns the result of a restore of all volumes: the paths and owner of the catalog, with the latest content.
func (m *twins) restorable() twinState {
	want := m.cataloged
	want.content = m.last.content
	return want
}

// checkSpare checks the restored volumes, and deletes them.
func (m *twins) checkSpare(want twinState) {
	m.t.Helper()
	m.spare.wantTwins(want)
	for _, volume := range want.paths() {
		request := client.DeleteFileRequest{User: root, File: volume, Images: volume == want.image()}
		m.patiently(func() error { return m.spare.API.DeleteFile(m.t.Context(), request) })
	}
}

func (m *twins) follow() {
	m.restoreTo(m.standby, RestoreAllOptions{From: m.clusterID(), Follow: true})
}

// switchSites fails over, which loses the changes since the last backup. The former site then becomes the standby site,
// as on the manual's way back.
func (m *twins) switchSites() {
	m.follow()
	m.must(failed(m.standby.Failover(m.t.Context(), "/twins")))
	m.site, m.standby, m.now = m.standby, m.site, m.restorable()
	m.checkImages()
	if m.last.owner == m.now.owner {
		m.wantGuests(m.now.image(), m.lastGuests)
	}

	m.runJob("long", 3)
	m.restoreTo(m.standby, RestoreAllOptions{From: m.clusterID(), Follow: true, Overwrite: true})
}

// checkFailedDraftsAreFreed waits for a measurement of each site that is too small to include a failed draft.
func (m *twins) checkFailedDraftsAreFreed() {
	m.failDraft(false)
	m.follow()
	failedAt := time.Now()
	for s, volume := range map[*site]string{m.site: m.now.image(), m.standby: m.cataloged.image()} {
		polltest.Await(m.t, "the purge of the failed drafts", func() bool {
			elapsed := uint64(time.Since(failedAt).Microseconds())
			found, err := s.API.GetSpace(m.t.Context(), client.SpaceRequest{User: root, File: volume})
			m.must(err)
			return found.Space != nil && found.Space.Age < elapsed && found.Space.Used < failedBlocks*4096
		})
	}
	m.checkImages()
}
