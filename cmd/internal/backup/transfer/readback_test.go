package transfer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// A decaying is a family whose volumes no longer use the data of its base, with a repository that a test can damage.
type decaying struct {
	*family
	at   *placetest.Memory
	base backup.Backup
}

func newDecaying(a, b *site, dir string) decaying {
	d := decaying{family: newFamily(a, dir), at: new(placetest.Memory)}
	a.must(backup.Init(d.ctx, d.at, nil))
	repo, err := backup.Open(d.ctx, d.at, nil, time.Minute, a.Log)
	a.must(err)
	a.repo, b.repo = repo, repo

	for _, volume := range []string{d.g, d.a, d.b} {
		d.fill(volume, imageBlocks)
	}
	d.backUp(dir)
	d.base = a.backupsOf(d.g)[0]
	return d
}

// everything returns a Work for which all pieces are due.
func everything() *backup.Work { return &backup.Work{CheckPeriod: time.Microsecond, Began: time.Now()} }

// objectsOf returns the block list and the piece of a backup.
func (d decaying) objectsOf(b backup.Backup) (objects []string) {
	d.at.On = func(_, name string, _ func()) error {
		objects = append(objects, name)
		return nil
	}
	d.must(d.repo.ReadBack(d.ctx, b, b.Time, everything()))
	d.at.On = nil
	if len(objects) != 2 {
		d.t.Fatalf("%v consists of %v", b, objects)
	}
	return objects
}

func (d decaying) flipBit(object string) {
	data := d.at.Objects()[object]
	data[len(data)/2] ^= 1
	d.must(d.at.Put(d.ctx, object, data))
}

func (d decaying) run(ctx context.Context) error {
	return failed(d.BackupAll(ctx, d.dir, d.repo, everything()))
}

func (d decaying) wantNoDamage() {
	d.t.Helper()
	if found, err := d.repo.Verify(d.ctx, new(backup.Work)); err != nil || found.Damaged > 0 {
		d.t.Errorf("verify: %+v, %v", found, err)
	}
}

func testRunRepairsBase(t *testing.T, a, b *site) {
	d := newDecaying(a, b, "/decay")
	objects := d.objectsOf(d.base)
	for _, object := range objects {
		d.flipBit(object)
		d.must(d.run(d.ctx))
		d.wantNoDamage()
	}

	d.flipBit(objects[1])
	for n := int64(5); a.killedAt(n, d.run); n += 7 {
	}
	d.wantNoDamage()

	// The next run repeats a share that a run could not read.
	before, err := readCatalogs(d.ctx, d.repo, "")
	d.must(err)
	unreachable := errors.New("connection refused")
	d.at.On = func(_, name string, _ func()) error {
		if name == objects[1] {
			return unreachable
		}
		return nil
	}
	for range 2 {
		if err := d.run(d.ctx); !errors.Is(err, unreachable) {
			t.Errorf("the run returned %v", err)
		}
	}
	after, err := readCatalogs(d.ctx, d.repo, "")
	d.must(err)
	if since := newReadBacks(after[0]).since[d.base.ID]; !since.Equal(before[0].Time) {
		t.Errorf("the next share begins at %v, want %v", since, before[0].Time)
	}
}

// A volume that the runs skip is still restored from its latest backup.
func testRunReadsSkippedVolume(t *testing.T, a, b *site) {
	d := newDecaying(a, b, "/skipped")
	held, err := a.API.CreateReservation(d.ctx, client.CreateReservationRequest{User: "ann", File: d.a, Machine: "m", Device: "d", Mark: client.Restoring})
	d.must(err, a.API.MarkFile(d.ctx, client.MarkFileRequest{User: "ann", UUID: held.UUID, Mark: client.Restoring}), d.run(d.ctx))

	d.flipBit(d.objectsOf(a.latest(d.a))[1])
	if err := d.run(d.ctx); !errors.Is(err, backup.ErrDamaged) || !strings.Contains(err.Error(), d.a) {
		t.Errorf("the run returned %v", err)
	}
	d.must(a.API.DeleteReservation(d.ctx, client.DeleteReservationRequest{User: "ann", UUID: held.UUID}))
}

// restoreWithDamagedBase returns a scenario in which a file of the base is corrupt.
func restoreWithDamagedBase(dir string, choose func(decaying) string) func(t *testing.T, a, b *site) {
	return func(t *testing.T, a, b *site) {
		d := newDecaying(a, b, dir)
		d.takeSnapshot("later")
		d.clone("c", client.CloneRequest{File: d.g, Name: "later"})
		d.backUp(dir)
		d.flipBit(choose(d))

		var results []Result
		var err error
		restore := func(ctx context.Context) error {
			results, err = b.RestoreAll(ctx, b.repo, RestoreAllOptions{Follow: true}, new(backup.Work))
			return nil
		}
		for n := int64(5); b.killedAt(n, restore); n += 9 {
		}
		results, err = b.RestoreAll(d.ctx, b.repo, RestoreAllOptions{}, new(backup.Work))

		someFailed := slices.Contains(slices.Collect(maps.Values(outcomes(results))), Failed)
		if someFailed || !strings.Contains(fmt.Sprint(err), "backups are damaged: "+d.g+"@image.") {
			t.Errorf("the restore returned %+v, %v", results, err)
		}
		_, content := d.survey(a)
		if got := d.compare(b, content); got != "a<TIME b<TIME c<later g@later" || stateOf(b.info(d.g)) != client.Active {
			t.Errorf("restored %s, and %s is %s", got, d.g, stateOf(b.info(d.g)))
		}
	}
}

func (d decaying) basePiece() string { return d.objectsOf(d.base)[1] }

func (d decaying) baseManifest() string {
	suffix := d.base.Time.UTC().Format("/2006-01-02t15-04-05.000000z")
	for name := range d.at.Objects() {
		if strings.HasPrefix(name, "backups/") && strings.HasSuffix(name, suffix) {
			return name
		}
	}
	d.t.Fatalf("%v has no manifest", d.base)
	return ""
}
