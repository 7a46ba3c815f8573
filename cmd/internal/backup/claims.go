package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// Package transfer defines the content of a catalog and of Backup.Settings. This file reads the few fields of
// them that Prune and Find need.

// claims holds the backups that the catalogs name as bases.
type claims struct {
	manifests  map[string]bool // by object name
	read       map[string]bool // the catalogs, by object name
	incomplete bool            // a catalog is unreadable, and may name any base
}

// readClaims reads the listed catalogs.
func (r *Repository) readClaims(ctx context.Context) (*claims, error) {
	found, err := r.backend.List(ctx, catalogs)
	if err != nil {
		return nil, err
	}

	c := &claims{manifests: make(map[string]bool), read: make(map[string]bool)}
	for _, o := range found {
		if err := c.addCatalog(ctx, r, o.Name); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// addCatalogsOf reads the catalogs for which some bases were saved. It requests them by name, because the
// listing may have omitted them.
func (c *claims) addCatalogsOf(ctx context.Context, r *Repository, batch *manifests) error {
	for _, volume := range batch.volumes {
		for _, e := range volume {
			if err := c.addCatalog(ctx, r, e.catalog); err != nil {
				return err
			}
		}
	}
	return nil
}

// addCatalog reads one catalog, unless it has done so before. It ignores other object names.
func (c *claims) addCatalog(ctx context.Context, r *Repository, object string) error {
	if _, isCatalog := catalogCluster(object); !isCatalog || c.read[object] {
		return nil
	}
	c.read[object] = true

	content, err := r.getConfirmed(ctx, object)
	switch {
	case errors.Is(err, place.ErrNotExist):
		return nil
	case err == nil:
		err = eachCataloged(content, func(v catalogedVolume) {
			for _, base := range v.Bases {
				c.manifests[r.object(backups, Backup{ID: v.ID, Time: base.Time})] = true
			}
		})
	case !errors.Is(err, ErrDamaged) && !errors.Is(err, place.ErrDenied):
		return err
	}
	if err != nil {
		r.log.Warn("keeping all bases, because a catalog is unreadable; back up its cluster again, or remove the file", "file", object, "err", err)
		c.incomplete = true
	}
	return nil
}

// keeps reports whether a catalog may need a backup.
func (c *claims) keeps(e *entry) bool {
	return c.manifests[e.object.Name] || c.incomplete && e.IsBase()
}

// catalogedVolume is a volume's entry in a catalog.
type catalogedVolume struct {
	Path, ID, Owner string
	Bases           []struct{ Time time.Time }
}

// eachCataloged calls visit for each volume in a catalog. It decodes one volume at a time, which bounds its memory.
func eachCataloged(catalog []byte, visit func(catalogedVolume)) error {
	var top struct {
		Format  int
		Volumes json.RawMessage
	}
	if err := json.Unmarshal(catalog, &top); err != nil {
		return err
	}
	if top.Format != 1 {
		return fmt.Errorf("it has format %d", top.Format)
	}

	volumes := json.NewDecoder(bytes.NewReader(top.Volumes))
	if start, err := volumes.Token(); start != json.Delim('[') {
		return err // nil for the null of a catalog without volumes
	}
	for volumes.More() {
		var v catalogedVolume
		if err := volumes.Decode(&v); err != nil {
			return err
		}
		visit(v)
	}
	return nil
}

// afterDeletion reports whether the backup is of a deleted volume that remained only for its clones.
func (b Backup) afterDeletion() bool {
	var settings struct{ Deleting bool }
	return json.Unmarshal(b.Settings, &settings) == nil && settings.Deleting
}
