package backup

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// An incremental backup references pieces of its base without requesting them, so it would inherit a
// lost piece unnoticed. Only a listing of all pieces finds those, and its cost grows with the
// repository. That check is therefore shared. Every Prune runs it, records the damage, and then writes
// the time to the object "checked". A backup runs it only if that time is more than checkInterval ago,
// or if it comes across damage that has no record. The backups of one run share one check.

// checkInterval is how long backups rely on a check.
const checkInterval = 7 * 24 * time.Hour

// checkIsDue reports whether no check has completed within checkInterval of now, by the backend's clock.
func (r *Repository) checkIsDue(ctx context.Context, now time.Time) (bool, error) {
	// The time is the object's content, because a copy of the repository has new modification times.
	text, err := r.get(ctx, checked)
	if isDamage(err) || errors.Is(err, place.ErrDenied) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	last, err := time.Parse(time.RFC3339, string(text))
	return err != nil || now.Sub(last) >= checkInterval || last.Sub(now) > clockTolerance, nil
}

// recordCheck records the damage that a survey has found in some backups, and then that the check began at
// the given time. It returns the names of the damaged backups. It only logs a failure, after which backups do not
// rely on any earlier check either.
func (r *Repository) recordCheck(ctx context.Context, s *survey, damaged []Backup, began time.Time) (affected []string) {
	affected, err := r.writeDamageRecords(ctx, damaged, s.damageOf)
	if err == nil {
		err = r.put(ctx, checked, []byte(began.UTC().Format(time.RFC3339)))
	}
	if err != nil {
		r.log.Warn("cannot record the check for lost files; the next backup repeats it", "err", errors.Join(err, r.backend.Delete(ctx, checked)))
	}
	return affected
}

// check lists all pieces on behalf of all volumes. It surveys the given backup, and the others
// that can become a reference.
func (r *Repository) check(ctx context.Context, base Backup, records damageRecords, now time.Time) (*survey, error) {
	lists := listsOf(base)
	err := r.eachBase(ctx, func(b Backup) { lists.add(b) })
	if err != nil {
		return nil, err
	}
	s := new(survey)
	if len(lists) > 0 {
		if s, err = r.survey(ctx, lists, records); err != nil {
			return nil, err
		}
	}
	damaged := []Backup{base}
	if len(s.damaged) > 0 {
		err := r.eachBase(ctx, func(b Backup) {
			if s.affects(b) {
				damaged = append(damaged, b)
			}
		})
		if err != nil {
			return nil, err
		}
	}
	if affected := r.recordCheck(ctx, s, damaged, now); len(affected) > 0 {
		r.log.Warn("backups have missing or corrupt files; the next backup of each volume uploads their data again", "backups", affected)
	}
	return s, nil
}

// eachBase calls visit for the backups that can become a reference: the latest readable one of each volume, the
// misdated ones after it, and the bases of clones.
func (r *Repository) eachBase(ctx context.Context, visit func(Backup)) error {
	return r.eachBatch(ctx, func(batch *manifests) {
		for _, volume := range batch.volumes {
			foundLatest := false
			for _, e := range slices.Backward(volume) {
				superseded := foundLatest && !e.IsBase()
				if e.err != nil || superseded {
					continue
				}
				visit(e.Backup)
				if !e.misdated && !e.IsBase() {
					foundLatest = true
				}
			}
		}
	})
}

// errUnrecorded means that a backup must start over with a check.
var errUnrecorded = errors.New("a file of the previous backup is missing or corrupt, so all files are checked")

// findDamage finds the pieces of the base that are missing or known to be corrupt. The new backup
// reads their blocks from the volume, so it does not inherit the damage. Where the blocks are
// unchanged, that also repairs the earlier backups. Now is the backend's time.
func (c *creation) findDamage(ctx context.Context, now time.Time) error {
	s, err := c.surveyBase(ctx, now)
	if s == nil || err != nil {
		return err
	}
	for _, piece := range s.damageOf(c.base) {
		c.damaged[piece] = true
	}
	for piece := range c.records {
		if s.intact(piece) {
			c.repaired[piece] = true
		}
	}
	if len(c.damaged) > 0 {
		c.r.log.Warn("the previous backup has missing or corrupt files; uploading their data again. Run localsnap backup verify to see which older backups remain damaged",
			"repository", c.r, "volume", c.made.Volume, "files", len(c.damaged))
	}
	return nil
}

// surveyBase sets c.records, and does as little as is needed to know the base's damage. It returns nil if there is none.
func (c *creation) surveyBase(ctx context.Context, now time.Time) (s *survey, err error) {
	if !c.checks {
		if c.checks, err = c.r.checkIsDue(ctx, now); err != nil {
			return nil, err
		}
	}
	if c.records, err = c.r.readDamageRecords(ctx); err != nil { // second, so that they include those of a check that has just ended
		return nil, err
	}
	if !c.checks && len(c.records) > 0 && c.records.digest(nil) != c.base.avoids {
		if s, err = c.r.surveyWith(ctx, nil, listsOf(c.base), c.records); err != nil {
			return nil, err
		}
		c.checks = slices.ContainsFunc(s.damageOf(c.base), func(piece string) bool { return c.records[piece] == nil })
	} else if !c.checks {
		if c.checks, err = c.r.lostFirstList(ctx, c.base); err != nil {
			return nil, err
		}
	}
	if !c.checks {
		return s, nil
	}
	if s, err = c.checkOnce(ctx, now); err != nil {
		return nil, err
	}
	if len(s.damaged) == 0 {
		return s, nil
	}
	// Take only the new records that the survey explains. Others may concern the base, too.
	records, err := c.r.readDamageRecords(ctx)
	for piece, objects := range records {
		if s.damaged[piece] {
			c.records[piece] = objects
		}
	}
	return s, err
}

// checkOnce returns a survey of the base. Only the first backup of a run checks the repository. The others wait for
// it, and then look for the damaged pieces in their own bases. They do not use its listing, which lacks the pieces
// that the run has uploaded since.
func (c *creation) checkOnce(ctx context.Context, now time.Time) (s *survey, err error) {
	known := c.work.findings()
	damaged, err := known.check.get(ctx, struct{}{}, func() (map[string]bool, error) {
		if s, err = c.r.check(ctx, c.base, c.records, now); err != nil {
			return nil, err
		}
		return s.damaged, nil
	})
	if s != nil || err != nil {
		return s, err
	}

	suspects := maps.Clone(c.records)
	for piece := range damaged {
		if repaired := known.isIntact(piece); !repaired {
			suspects[piece] = nil
		}
	}
	return c.r.surveyWith(ctx, nil, listsOf(c.base), suspects)
}

// lostFirstList reports whether the first block list of a backup is missing. This one request detects
// the loss of all pieces at once, as by a wrong lifecycle rule or an incomplete copy.
func (r *Repository) lostFirstList(ctx context.Context, b Backup) (bool, error) {
	if len(b.lists) == 0 {
		return false, nil
	}
	first := b.lists[slices.Min(slices.Collect(maps.Keys(b.lists)))]
	found, err := r.backend.Stat(ctx, pieceObject(first.name))
	if errors.Is(err, place.ErrNotExist) {
		return true, nil
	}
	return found.Size == 0, err
}
