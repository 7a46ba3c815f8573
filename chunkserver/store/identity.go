package store

import (
	"errors"
	"fmt"
	"os"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Newest is the directory format to which Open converts a store.
const Newest = layout.Newest

// Identify returns the UUIDs of the store in a directory and of its cluster, without changing or locking
// anything. id is empty if there is no format file, and cluster if the store is not bound.
func Identify(dir vfs.FS) (id, cluster string, err error) {
	f, err := layout.ParseFormat(dir)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return "", "", nil
	case err != nil:
		return "", "", err
	case f.Cluster == uuid.Nil:
		return f.Store.String(), "", nil
	}
	return f.Store.String(), f.Cluster.String(), nil
}

// Format returns [Newest], also while the store has a journal device.
func (s *Store) Format() int { return Newest }

// ID returns the UUID that the store was given at creation.
func (s *Store) ID() string { return s.format.Get().Store.String() }

// Cluster returns the UUID of the cluster that the store is bound to, or "".
func (s *Store) Cluster() string {
	if cluster := s.format.Get().Cluster; cluster != uuid.Nil {
		return cluster.String()
	}
	return ""
}

// Bind permanently and durably binds the store to a cluster. It is idempotent, and rejects any
// other cluster afterward.
func (s *Store) Bind(cluster string) error {
	id, err := uuid.Parse(cluster)
	if err != nil {
		return fmt.Errorf("%w: cluster: %w", chunk.ErrInvalid, err)
	}
	return s.format.Bind(id)
}
