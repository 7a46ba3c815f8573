package backup

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
)

// Outside the share that it compares, a backup trusts any stored piece of the right size, so it would keep
// referencing a corrupt one. Comparisons, Verify, Prune and Restore therefore record the damage that they find, as an
// empty object named after the piece. A backup that needs a recorded piece uploads it again, and then deletes the
// record. The piece itself is left in place, so a wrong record costs an upload and never data.
//
// A record under damaged/pieces/ applies to all volumes. Versions up to 0.13.0 have also written a copy under
// damaged/VOLUME/, which counts likewise.

// damageRecords maps the name of a piece to the objects that mark it as damaged.
type damageRecords map[string][]string

func (r *Repository) readDamageRecords(ctx context.Context) (damageRecords, error) {
	found, err := r.backend.List(ctx, damages)
	if err != nil {
		return nil, err
	}
	records := make(damageRecords)
	for _, o := range found {
		if piece := path.Base(o.Name); isName(piece) {
			records[piece] = append(records[piece], o.Name)
		}
	}
	return records, nil
}

// digest identifies the set of recorded pieces, without the given ones. It is empty for an empty set.
func (records damageRecords) digest(without map[string]bool) string {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(records)), func(piece string) bool { return without[piece] })
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(names, ""))))
}

// recordDamage records the pieces that damageOf returns for some backups, and returns the names of
// the affected backups. It only logs a failure: the caller may have no write access, and must still
// report the damage.
func (r *Repository) recordDamage(ctx context.Context, all []Backup, damageOf func(Backup) []string) (affected []string) {
	affected, err := r.writeDamageRecords(ctx, all, damageOf)
	if err != nil {
		r.log.Warn("cannot record the damage, so later backups may inherit it; run localsnap backup verify with write access", "err", err)
	}
	return affected
}

// writeDamageRecords implements recordDamage. It returns the affected backups even if it fails.
func (r *Repository) writeDamageRecords(ctx context.Context, all []Backup, damageOf func(Backup) []string) (affected []string, err error) {
	missing := make(map[string]bool) // records to write
	for _, b := range all {
		damaged := damageOf(b)
		if len(damaged) > 0 {
			affected = append(affected, b.String())
		}
		for _, piece := range damaged {
			missing[path.Join(damages, pieces, piece)] = true
		}
	}
	if len(affected) == 0 {
		return nil, nil
	}
	existing, err := r.backend.List(ctx, damages)
	if err == nil {
		for _, o := range existing {
			delete(missing, o.Name)
		}
		err = inParallel(ctx, slices.Collect(maps.Keys(missing)), func(ctx context.Context, name string) error { return r.backend.Put(ctx, name, nil) })
	}
	slices.Sort(affected)
	return slices.Compact(affected), err
}

// clearDamageRecords deletes the records of the pieces for which obsolete returns true. It only logs
// a failure, because a stale record is harmless.
func (r *Repository) clearDamageRecords(ctx context.Context, records damageRecords, obsolete func(piece string) bool) {
	var names []string
	for piece, objects := range records {
		if obsolete(piece) {
			names = append(names, objects...)
		}
	}
	if len(names) == 0 {
		return
	}
	if err := inParallel(ctx, names, r.backend.Delete); err != nil {
		r.log.Warn("cannot delete obsolete damage records", "err", err)
	}
}
