package transfer

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var rewrite = flag.Bool("rewrite", false, "rewrite testdata/interplay.txt")

const imageBlocks = 20

const interplayLegend = `# Backups and restores of each state. To update: go test ./cmd/internal/backup/transfer -run TestInterplay -rewrite
#
# The volume g has 20 blocks and the snapshot g@image. Its clones a and b have one block of their own.
# A row brings them into a state, rewrites g, backs all up, and prunes. The cells list the volumes afterward:
#
#   g@image   has that snapshot          a<image   reads from that snapshot
#   g!        its deletion is deferred   a<hidden  reads from a hidden snapshot
#   (42)      blocks that were written   a<TIME    reads from a snapshot that is named after its time
#   @s+bob    is shared with bob         c*        was cloned through a share
#   g#        is protected               -b        stays on standby, because its source is deleted
#
# The standby site has also followed an earlier backup. The test compares all content with the source's.

`

// A family is a directory with the volumes of interplayLegend.
type family struct {
	*site
	ctx          context.Context
	dir, g, a, b string
	written      uint64 // blocks
}

func newFamily(s *site, dir string) *family {
	f := &family{site: s, ctx: s.t.Context(), dir: dir, g: dir + "/g", a: dir + "/a", b: dir + "/b"}
	f.newVolume(f.g, 1)
	f.publish()
	f.clone("a", client.CloneRequest{File: f.g, Name: "image"})
	f.clone("b", client.CloneRequest{File: f.g, Name: "image"})
	return f
}

// fill gives the first blocks of a volume new content.
func (f *family) fill(volume string, count uint64) {
	f.written += count
	f.write(volume, 0, int64(count), byte(f.written))
}

func (f *family) publish() {
	f.fill(f.g, imageBlocks)
	f.must(failed(f.API.CreateSnapshot(f.ctx, client.CreateSnapshotRequest{User: "ann", File: f.g, Name: "image"})))
}

func (f *family) clone(name string, r client.CloneRequest) {
	r.User, r.Destination, r.Lazy = "ann", f.dir+"/"+name, true
	f.must(failed(f.API.Clone(f.ctx, r)))
	f.fill(r.Destination, 1)
}

func (f *family) disposable() {
	f.clone("job", client.CloneRequest{File: f.g, Name: "image", ExpiresIn: 3600, Disposable: true})
}

func (f *family) deferSnapshot() {
	f.must(f.awaitIdle(f.g), f.API.DeleteSnapshot(f.ctx, client.DeleteSnapshotRequest{User: "ann", File: f.g, Name: "image", Deferred: true}))
}

func (f *family) deferVolume() {
	f.fill(f.g, imageBlocks)
	f.must(f.API.DeleteFile(f.ctx, client.DeleteFileRequest{User: "ann", File: f.g, Deferred: true}))
}

var interplayStates = []struct {
	name  string
	enter func(f *family)
}{
	{"ordinary", func(*family) {}},
	{"expiring", func(f *family) {
		f.must(f.API.SetExpiry(f.ctx, client.SetExpiryRequest{User: "ann", File: f.a, ExpiresIn: 3600}))
	}},
	{"disposable", func(f *family) { f.disposable() }},
	{"disposable-with-clone", func(f *family) {
		f.disposable()
		f.clone("c", client.CloneRequest{Source: f.dir + "/job"})
	}},
	{"disposable-overdue", func(f *family) {
		job := f.dir + "/job"
		f.disposable()
		f.must(failed(f.API.CreateSnapshot(f.ctx, client.CreateSnapshotRequest{User: "ann", File: job, Name: "held"})),
			f.API.HoldSnapshot(f.ctx, client.HoldSnapshotRequest{User: "ann", File: job, Name: "held", Owner: "ann", Seconds: 3600}),
			f.API.SetExpiry(f.ctx, client.SetExpiryRequest{User: "ann", File: job, ExpiresIn: 1}))
		polltest.Await(f.t, "the clone to be overdue", func() bool { return !f.info(job).SkipsBackup })
	}},
	{"local-copy", func(f *family) {
		job := f.dir + "/job"
		f.must(failed(f.API.Clone(f.ctx, client.CloneRequest{
			User: "ann", File: f.g, Name: "image", Destination: job, ExpiresIn: 3600, Disposable: true, Private: true, LocalWrites: true,
		})))
		if _, err := f.Backup(f.ctx, job, "", f.repo, new(backup.Work)); !strings.Contains(fmt.Sprint(err), "keeps its writes on its runner") {
			f.t.Errorf("the backup of a local copy returned %v", err)
		}
	}},
	{"only-disposable-clones", func(f *family) {
		f.disposable()
		f.remove(f.a)
		f.remove(f.b)
	}},
	{"deferred-snapshot", (*family).deferSnapshot},
	{"deferred-with-one-clone", func(f *family) {
		f.remove(f.b)
		f.deferSnapshot()
	}},
	{"deferred-volume", (*family).deferVolume},
	{"deferred-both", func(f *family) {
		f.deferSnapshot()
		f.deferVolume()
	}},
	{"deferred-without-clones", func(f *family) {
		f.remove(f.a)
		f.remove(f.b)
		f.deferVolume()
	}},
	{"cloned-directly", func(f *family) {
		for _, name := range []string{"c", "d", "e"} {
			f.clone(name, client.CloneRequest{Source: f.g})
		}
	}},
	{"name-reused", func(f *family) {
		f.deferSnapshot()
		f.publish()
		f.clone("c", client.CloneRequest{File: f.g, Name: "image"})
	}},
	{"name-reused-later", func(f *family) {
		f.deferSnapshot()
		f.backUp(f.dir)
		f.publish()
	}},
	{"shared", func(f *family) {
		f.cloneAsGuest()
		f.takeSnapshot("new")
		f.share("new")
	}},
	{"guest-of-hidden", func(f *family) {
		f.cloneAsGuest()
		f.remove(f.a)
		f.remove(f.b)
		f.deferSnapshot()
	}},
	{"protected", func(f *family) { f.must(f.API.ProtectFile(f.ctx, client.ProtectFileRequest{File: f.g})) }},
	{"held", func(f *family) {
		f.must(f.API.HoldSnapshot(f.ctx, client.HoldSnapshotRequest{User: "ann", File: f.g, Name: "image", Owner: "ann", Seconds: 3600}))
	}},
	{"reserved", func(f *family) {
		f.must(failed(f.API.CreateReservation(f.ctx, client.CreateReservationRequest{User: "ann", File: f.g, Name: "image", Machine: "m", Device: "d"})))
	}},
	{"grouped", func(f *family) {
		for _, member := range []string{f.g, f.a} {
			f.must(f.API.GroupFile(f.ctx, client.GroupFileRequest{User: "ann", File: member, Group: "app"}))
		}
		f.deferSnapshot()
	}},
	{"recycled", func(f *family) { f.remove(f.b) }},
	{"standby", func(f *family) {
		f.must(failed(f.API.CreateStandby(f.ctx, client.CreateStandbyRequest{User: "ann", File: f.dir + "/s", Size: 1, Cluster: "c", Source: "1-1", Machine: "m", Device: "s"})))
	}},
	{"moving", func(f *family) {
		f.must(f.API.CreatePool(f.ctx, client.CreatePoolRequest{Name: "other", Replicas: 1}))
		polltest.Await(f.t, "the move to begin", func() bool {
			return failed(f.API.BeginMove(f.ctx, client.BeginMoveRequest{File: f.a, Pool: "other", Mover: uuid.NewString(), Fill: true})) == nil
		})
	}},
	{"owner-disabled", func(f *family) { f.must(f.API.DisableUser(f.ctx, client.UserRequest{For: "ann"})) }},
}

// survey returns the cell of the table for the family in a cluster, and the content of its volumes and user snapshots.
func (f *family) survey(s *site) (cell string, content map[string]blocks) {
	files, err := s.walk(f.ctx, f.dir, nil)
	s.must(err)

	var words []string
	content = make(map[string]blocks)
	for _, v := range files {
		word := path.Base(v.File)
		if v.Protection == client.Protected {
			word += "#"
		}
		if v.FromShare {
			word += "*"
		}
		switch {
		case v.Deleting:
			word += "!"
		case v.Mark == "" && !v.LocalWrites:
			content[v.File] = s.read(v.File)
		}

		snapshots, err := s.snapshots(f.ctx, v.File)
		s.must(err)
		for _, n := range snapshots {
			if n.MadeBy == client.ByUser {
				word += "@" + snapshotWord(n) + guestsWord(n)
				content[v.File+"@"+n.Name] = s.read(v.File + "@" + n.Name)
			}
		}

		found, err := s.API.GetFamily(f.ctx, client.FamilyRequest{User: root, File: v.File})
		s.must(err)
		self := slices.IndexFunc(found.Family, func(r client.Relative) bool { return r.ID == v.ID })
		if parent := found.Family[self].Parent; parent != nil {
			word += "<" + snapshotWord(*parent)
		}
		words = append(words, word)
	}
	if len(words) == 0 {
		return "none", content
	}
	return strings.Join(words, " "), content
}

func snapshotWord(n client.Snapshot) string {
	switch {
	case n.Name == "":
		return "hidden"
	case strings.Contains(n.Name, ":"):
		return "TIME"
	}
	return n.Name
}

// restoreTo restores the family twice. The repetition must change nothing.
func (f *family) restoreTo(s *site, o RestoreAllOptions) {
	w := new(backup.Work)
	s.must(failed(s.RestoreAll(f.ctx, f.repo, o, w)))

	again, err := s.RestoreAll(f.ctx, f.repo, o, w)
	changed := func(r Result) bool { return r.Outcome != Unchanged && r.Outcome != Skipped }
	if err != nil || slices.ContainsFunc(again, changed) {
		f.t.Errorf("%s: the repeated restore returned %v, %v", f.dir, again, err)
	}
}

// storedBlocks adds up the blocks that each snapshot and volume of the family has written since its predecessor.
// GetSpace would report that only after a delay.
func (f *family) storedBlocks(s *site) (total uint64) {
	files, err := s.walk(f.ctx, f.dir, nil)
	s.must(err)
	for _, v := range files {
		views, err := s.snapshots(f.ctx, v.File)
		s.must(err)
		found, err := s.API.GetFamily(f.ctx, client.FamilyRequest{User: root, File: v.File})
		s.must(err)

		var predecessor string
		for _, r := range found.Family {
			switch {
			case r.Parent == nil:
			case r.ID == v.ID:
				predecessor = r.Parent.UUID
			case r.Parent.File == v.File: // it may be hidden
				views = append(views, *r.Parent)
			}
		}
		slices.SortFunc(views, func(a, b client.Snapshot) int { return int(a.SeqNum) - int(b.SeqNum) })

		for _, view := range views {
			total += s.changedBlocks(client.ChangedRangesRequest{User: root, UUID: view.UUID, Base: predecessor})
			predecessor = view.UUID
		}
		total += s.changedBlocks(client.ChangedRangesRequest{User: root, File: v.File, Base: predecessor})
	}
	return total
}

func (s *site) changedBlocks(request client.ChangedRangesRequest) (total uint64) {
	for {
		page, err := s.API.GetChangedRanges(s.t.Context(), request)
		s.must(err)
		for _, r := range page.Ranges {
			total += r.Length / 4096
		}
		request.Offset = page.Next
		if page.Next == 0 {
			return total
		}
	}
}

// compare returns the cell of a restored family, and checks the content that the source has under the same names.
func (f *family) compare(s *site, source map[string]blocks) string {
	cell, content := f.survey(s)
	for name, got := range content {
		if want, exists := source[name]; exists && !maps.Equal(got, want) {
			f.t.Errorf("%s has %v, want %v", name, got, want)
		}
	}
	return cell
}

// interplayRow brings a family into a state, backs it up, and restores it to two clusters.
func (f *family) interplayRow(enter func(*family), restored, standby *site) string {
	who, err := f.identify(f.ctx)
	f.must(err)
	follow := RestoreAllOptions{Follow: true, From: who.cluster}
	f.backUp(f.dir)
	f.must(failed(standby.RestoreAll(f.ctx, f.repo, follow, new(backup.Work))))

	enter(f)
	if !f.info(f.g).Deleting {
		f.fill(f.g, imageBlocks)
	}
	source, content := f.survey(f.site)
	results, err := f.BackupAll(f.ctx, f.dir, f.repo, new(backup.Work))
	f.must(err)
	f.prune()
	if after := f.compare(f.site, content); after != source {
		f.t.Errorf("%s: the backup has turned %s into %s", f.dir, source, after)
	}

	f.restoreTo(restored, RestoreAllOptions{Shares: true})
	written := f.storedBlocks(restored)
	if written > f.written+f.written/10 {
		f.t.Errorf("%s: the restore wrote %d blocks, and the source only %d", f.dir, written, f.written)
	}
	f.restoreTo(standby, follow)
	failedOver, err := standby.Failover(f.ctx, f.dir)
	var left string
	for _, r := range failedOver {
		if r.SourceDeleted {
			left += " -" + path.Base(r.Volume)
		}
	}
	if slices.ContainsFunc(failedOver, func(r Result) bool { return !r.SourceDeleted }) {
		f.must(err)
	}
	return fmt.Sprintf("%s (%d)\t%s\t%s (%d)\t%s", source, f.written, Summary(results), f.compare(restored, content), written, f.compare(standby, content)+left)
}

// TestInterplay crosses the states of volumes and snapshots with backups and restores. The test of the same
// name in package fsm crosses them with the commands.
func TestInterplay(t *testing.T) {
	if tier.Short() {
		t.Skip("starts three clusters")
	}
	t.Parallel()
	source, restored, standby := newSite(t), newSite(t), newSite(t)

	got := bytes.NewBufferString(interplayLegend)
	table := tabwriter.NewWriter(got, 0, 0, 3, ' ', 0)
	fmt.Fprintln(table, "STATE\tSOURCE\tBACKUP\tRESTORE\tSTANDBY AFTER A FAILOVER")
	for _, state := range interplayStates {
		at, dir := new(placetest.Memory), "/"+state.name
		source.must(backup.Init(t.Context(), at, nil), source.API.CreateDir(t.Context(), client.CreateDirRequest{User: "ann", File: dir}))
		repo, err := backup.Open(t.Context(), at, nil, time.Minute, source.Log)
		source.must(err)
		source.repo = repo

		t.Log(state.name)
		fmt.Fprintf(table, "%s\t%s\n", state.name, newFamily(source, dir).interplayRow(state.enter, restored, standby))
	}
	source.must(table.Flush())

	const file = "testdata/interplay.txt"
	if *rewrite {
		source.must(os.WriteFile(file, got.Bytes(), 0o644))
	}
	want, err := os.ReadFile(file)
	source.must(err)
	if diff := cmp.Diff(string(want), got.String()); diff != "" {
		t.Errorf("%s (-want +got):\n%s", file, diff)
	}
}

// A base loses its name during its first backup, and another snapshot takes the name. The restore goes back
// to a time, and is killed again and again.
func testKilledWithHiddenBase(t *testing.T, a, b *site) {
	f := newFamily(a, "/hidden")
	replace := func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		if r.URL.Query().Get("Action") == "ListQuotas" { // the run has chosen its bases
			a.intercept.Store(nil)
			f.deferSnapshot()
			f.publish()
		}
		return next.RoundTrip(r)
	}
	image, err := a.snapshots(f.ctx, f.g)
	a.must(err)
	a.intercept.Store(&replace)
	f.backUp(f.dir)
	a.must(failed(a.repo.At(f.ctx, a.info(f.g).ID, micros(image[0].Time))))

	f.deferVolume()
	f.backUp(f.dir)
	f.prune()
	for n := int64(5); b.killedAt(n, func(ctx context.Context) error {
		return failed(b.RestoreAll(ctx, b.repo, RestoreAllOptions{At: time.Now()}, new(backup.Work)))
	}); n++ {
	}

	want, content := f.survey(a)
	if got := f.compare(b, content); got != want {
		t.Errorf("restored %s, want %s", got, want)
	}
}
