package backup

import (
	"context"
	"errors"
	"path"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// departures is the top-level folder with the last catalog entries of the volumes that have left their catalogs.
// Package transfer defines the content. Versions before 0.8.0 never look into this folder, so they neither take
// these volumes for live ones, nor drop the entries when they replace a catalog.
const departures = "departed"

// PutDeparture stores the description of a volume that has left its catalog. Prune deletes it with the
// volume's last backup.
func (r *Repository) PutDeparture(ctx context.Context, id string, content []byte) error {
	return r.put(ctx, path.Join(departures, r.folder(id)), content)
}

// Departure returns the content that PutDeparture has stored for a volume, or nil if there is none.
func (r *Repository) Departure(ctx context.Context, id string) ([]byte, error) {
	content, err := r.get(ctx, path.Join(departures, r.folder(id)))
	if errors.Is(err, place.ErrNotExist) {
		return nil, nil
	}
	return content, err
}

// spentDepartures returns the objects of the departed volumes that have no backups left.
func (p *pruner) spentDepartures(ctx context.Context) (objects []string, err error) {
	err = place.Scan(ctx, p.r.backend, departures, func(o place.Object) {
		folder := path.Base(o.Name)
		stray := !isFolder(folder) || path.Dir(o.Name) != departures
		if !stray && p.selection.remaining[folder] == nil {
			objects = append(objects, o.Name)
		}
	})
	return objects, err
}
