package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"strings"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// A base is the backup of a snapshot that was saved only because a catalog needs it, for example to restore the
// snapshot's clones. Any user who can clone or share a volume can cause one, with a time and content of their
// choice. So a base must never take the place of an ordinary backup, in a prune (retention.go) or in a restore.
//
// An explicit backup of the same snapshot promotes a base to an ordinary backup. It does not replace the manifest,
// which a backend may forbid. It writes one new object, promoted/VOLUME/TIME, which load applies to the manifest.

// kind tells bases from ordinary backups. The manifests of versions before 0.10.0 have none, and can be either.
type kind string

const (
	ordinaryKind kind = "ordinary"
	baseKind     kind = "base"
)

// IsBase reports whether the backup exists only because a restore must recreate its snapshot. It is false for all
// backups of versions before 0.10.0, which did not record that.
func (b Backup) IsBase() bool { return b.kind == baseKind }

// A Claim identifies the catalog that needs a base.
type Claim struct {
	Cluster, Scope string // as in [Repository.PutCatalog]
	Holder         string // of the base's standing pin, as in [Repository.Retain]
}

// CreateBase is [Repository.Create] for a base. An ordinary backup of the snapshot stays ordinary. CreateBase pins
// the backup before a prune can run, because the catalog that names it is written later.
func (r *Repository) CreateBase(ctx context.Context, b Backup, claim Claim, from Source, w *Work) (Backup, error) {
	b.kind, b.catalog = baseKind, r.catalogObject(claim.Cluster, claim.Scope)
	return r.createWithRestarts(ctx, b, claim.Holder, from, w)
}

// promotions is the top-level folder of the promotions.
const promotions = "promoted"

// promotion is the JSON content of a promotion.
type promotion struct {
	Backup Backup    // as the explicit backup describes it
	Time   time.Time // by the backend's clock
}

func promotionObject(manifest string) string {
	return promotions + strings.TrimPrefix(manifest, backups)
}

// apply returns a base as the promotion describes it.
func (p promotion) apply(base Backup) Backup {
	b := p.Backup
	b.kind, b.promoted = ordinaryKind, p.Time
	b.ID, b.Time, b.Snapshot, b.Size = base.ID, base.Time, base.Snapshot, base.Size
	b.lists, b.avoids, b.Sent, b.Healed = base.lists, base.avoids, base.Sent, base.Healed
	return b
}

// promote makes a base the ordinary backup that explicit describes. The caller holds the volume's lock.
func (r *Repository) promote(ctx context.Context, l *lock, base, explicit Backup) (Backup, error) {
	p := promotion{Backup: explicit, Time: l.now()}
	text, err := json.Marshal(p)
	if err != nil {
		return base, err
	}

	object := promotionObject(r.object(backups, base))
	if err := r.put(ctx, object, text); err != nil {
		return base, fmt.Errorf("make the base %v an ordinary backup: %w", base, err)
	}
	// If the lock has expired, a prune may have deleted the base.
	return p.apply(base), l.held(ctx)
}

// withPromotion applies the promotion of a backup, if it has one.
func (r *Repository) withPromotion(ctx context.Context, b Backup) (Backup, error) {
	if b.kind == ordinaryKind {
		return b, nil
	}

	object := promotionObject(r.object(backups, b))
	text, err := r.get(ctx, object)
	if errors.Is(err, place.ErrNotExist) {
		return b, nil
	}
	if err != nil && !errors.Is(err, ErrDamaged) {
		return b, err
	}

	var p promotion
	readable := err == nil && len(text) <= 2*maxHeader && json.Unmarshal(text, &p) == nil
	if !readable || p.Backup.ID != b.ID {
		r.log.Warn("cannot read which job made a base an ordinary backup; treating it as made by hand", "backup", b, "object", object)
		p = promotion{Backup: b}
		p.Backup.Job = ""
	}
	return p.apply(b), nil
}

// listPromotions returns the object names of the manifests that have a promotion.
func (r *Repository) listPromotions(ctx context.Context) (map[string]bool, error) {
	manifests := make(map[string]bool)
	err := place.Scan(ctx, r.backend, promotions, func(o place.Object) {
		if _, ok := manifestTime(o.Name); ok {
			manifests[path.Join(backups, folderOf(o.Name), path.Base(o.Name))] = true
		}
	})
	return manifests, err
}

// spentPromotions returns the objects of the promotions whose backups are gone.
func (p *pruner) spentPromotions() (objects []string) {
	for manifest := range p.promoted {
		t, _ := manifestTime(manifest)
		remains := p.selection.remaining[folderOf(manifest)].has(stamp(t.UnixMicro()))
		if !remains {
			objects = append(objects, promotionObject(manifest))
		}
	}
	return objects
}
