package backup

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// laterRun returns the backup of an image that a job begins an hour from now.
func laterRun(image Backup, job string) Backup {
	time.Sleep(time.Hour)
	b := image
	b.Time, b.ImageTime, b.Job = time.Now(), image.Time, job
	return b
}

func TestLifetimeOfImageBase(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTimeline(t)
		old := l.snapshot()
		first := l.save(laterRun(old, "nightly"), "")
		byHand := l.save(laterRun(old, ""), "")
		if first.Sent == 0 || byHand.Sent != 0 {
			t.Errorf("two backups of one image have sent %d and %d bytes", first.Sent, byHand.Sent)
		}
		check(t, l.r.Retain(t.Context(), Backup{ID: old.ID, Time: old.Time}, imageHolder)) // as earlier versions do

		time.Sleep(time.Hour)
		newest := l.snapshot()
		l.save(laterRun(newest, "nightly"), "")

		nightly := PruneOptions{Keep: keepLast(1), Job: &Job{Cluster: testCluster, Name: "nightly"}}
		if left := l.prune(nightly); len(left) != 4 || hasSnapshot(left, first) {
			t.Errorf("the job has left %v, want all but %v", left, first)
		}
		check(t, l.r.Delete(t.Context(), byHand))
		if left := l.prune(nightly); len(left) != 2 || !hasSnapshot(left, newest) {
			t.Errorf("the job has left %v, want its last backup and the base of that", left)
		}
		if left, err := l.at.List(t.Context(), pins); err != nil || len(left) != 0 {
			t.Errorf("the pins are %v, want none: %v", left, err)
		}
		wantIntact(t, l.r, l.v)

		check(t, l.r.RecordDeletions(t.Context(), testCluster, []string{"db"}))
		if left := l.prune(PruneOptions{ExpireDeleted: new(time.Duration)}); len(left) > 0 {
			t.Errorf("%v have not expired", left)
		}
	})
}

func TestImageFromTheFutureHidesNoBackup(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTimeline(t)
		image := l.snapshot()
		image.Time = image.Time.AddDate(1, 0, 0)
		l.save(laterRun(image, "nightly"), "")
		last := l.save(laterRun(image, "nightly"), "")
		if left := l.prune(PruneOptions{Keep: keepLast(1)}); len(left) != 1 || !hasSnapshot(left, last) {
			t.Errorf("%v remain, want %v", left, last)
		}
	})
}

// The backup is killed at each of its requests. It never exists without its base.
func TestKilledImageBackup(t *testing.T) {
	t.Parallel()
	for n, killed := 0, true; killed; n++ {
		synctest.Test(t, func(t *testing.T) {
			l := newTimeline(t)
			image := l.snapshot()
			b, requests := laterRun(image, "nightly"), 0
			ctx, kill := context.WithCancel(t.Context())
			defer kill()
			l.at.On = func(_, _ string, done func()) error {
				requests++
				if requests <= n || ctx.Err() != nil {
					return nil
				}
				done()
				kill()
				return ctx.Err()
			}
			_, err := l.r.Create(ctx, b, l.v.source(b), new(Work))
			killed, l.at.On = ctx.Err() != nil, nil
			if !killed {
				check(t, err)
			}

			all, err := l.r.List(t.Context())
			if err != nil || hasSnapshot(all, b) && !hasSnapshot(all, image) {
				t.Fatalf("a kill at request %d has left %v: %v", n, all, err)
			}
			l.save(laterRun(image, "nightly"), "")
			if left := l.prune(PruneOptions{Keep: keepLast(1)}); len(left) != 2 {
				t.Fatalf("after a kill at request %d and another backup, %v remain", n, left)
			}
			wantIntact(t, l.r, l.v)
		})
	}
}
