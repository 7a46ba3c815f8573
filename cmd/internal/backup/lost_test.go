package backup

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// wantLoss checks that an error reports an unreadable backup, and names the one that is left.
func wantLoss(t *testing.T, what string, err error, left Backup) {
	t.Helper()
	if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "that is left is "+left.String()) {
		t.Errorf("%s: %v, want a loss that names %v", what, err, left)
	}
}

func TestLostManifestIsNotPassedOver(t *testing.T) {
	t.Parallel()
	ctx, at := t.Context(), new(placetest.Memory)
	r, v := open(t, at, nil), newVolume("db", 1)
	create(t, r, newVolume("other", 1))
	older, newer := create(t, r, v), create(t, r, v)
	check(t, at.Delete(ctx, r.object(backups, newer)))

	wantFailures := func(state string) {
		t.Helper()
		_, err := r.Latest(ctx, v.id)
		wantLoss(t, "Latest "+state, err, older)
		for _, text := range []string{"/db", "/db@latest", "/db@1999-12-20"} {
			_, err := r.Find(ctx, text)
			wantLoss(t, text+" "+state, err, older)
		}
	}
	wantSuccesses := func(texts ...string) {
		t.Helper()
		for _, text := range texts {
			_, err := r.Find(ctx, text)
			check(t, err)
		}
		_, err := r.Until(older.Time).Latest(ctx, v.id)
		check(t, err)
	}
	wantFailures("with a ledger")
	wantSuccesses(older.String(), "/other@latest")

	// The receipts are evidence enough, and the rest of the ledger fails no restore.
	for _, object := range []string{ledgerIndex, pageObject(r.folder(v.id)), pageObject(r.folder("other"))} {
		check(t, at.Put(ctx, object, []byte("damaged")))
	}
	wantFailures("with damaged pages")
	wantSuccesses(older.String(), "/other@latest")

	for name := range at.Objects() {
		if strings.HasPrefix(name, ledger+"/") {
			check(t, at.Delete(ctx, name))
		}
	}
	wantSuccesses("/db@latest")
}

// The only backup of a volume is unreadable, and an earlier volume had the same path.
func TestReusedPathHidesNoDamage(t *testing.T) {
	t.Parallel()
	const cluster = "26ffe85b-55e8-46c4-8823-0104fcf9b362"
	for _, evidence := range []string{"receipt", "catalog", "cluster"} {
		for _, lost := range []bool{false, true} {
			ctx, at := t.Context(), new(placetest.Memory)
			r := open(t, at, nil)
			former := create(t, r, newVolume("n", 1))
			create(t, r, newVolume("other", 1))

			v := newVolume("next", 1)
			b := v.snapshot()
			b.Volume, b.Time = former.Volume, former.Time.Add(time.Hour)
			_, err := r.Create(ctx, b, v.source(b), new(Work))
			check(t, err)

			manifest := r.object(backups, b)
			check(t, at.Put(ctx, manifest, nil))
			if lost {
				check(t, at.Delete(ctx, manifest))
			}
			if evidence != "receipt" { // as version 0.14.0 writes it
				check(t, r.put(ctx, receiptObject(manifest), []byte(receiptText)))
			}
			switch evidence {
			case "catalog":
				check(t, r.PutCatalog(ctx, cluster, "all", []byte(`{"Format":1,"Volumes":[{"Path":"/n","ID":"next","Owner":"ann"}]}`)))
			case "cluster":
				r = r.Knowing(VolumeName{"/n", "next", "ann"})
			}

			_, err = r.Find(ctx, "/n@latest")
			wantLoss(t, "with the "+evidence, err, former)
			for _, text := range []string{former.String(), "/other@latest"} {
				_, err := r.Find(ctx, text)
				check(t, err)
			}
			if _, unreadable, err := r.LatestOfOthers(ctx, nil); err != nil || len(unreadable) != 1 {
				t.Errorf("the unreadable volumes are %v, %v; want one", unreadable, err)
			}
		}
	}
}
