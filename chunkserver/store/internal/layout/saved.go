package layout

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A SavedFormat is the format file of an open store. It is safe for concurrent use.
type SavedFormat struct {
	fs     vfs.FS
	failOn func(error) error

	mu      sync.Mutex // held during a change
	current atomic.Pointer[Format]
}

// NewSavedFormat takes over a format file whose content is f. After a failed write the file may have either content,
// so failOn must stop the store, and return the error for the caller.
func NewSavedFormat(fs vfs.FS, f Format, failOn func(error) error) *SavedFormat {
	s := &SavedFormat{fs: fs, failOn: failOn}
	s.current.Store(&f)
	return s
}

// Get returns the content that was last saved. It does not wait for the drive.
func (s *SavedFormat) Get() Format { return *s.current.Load() }

func (s *SavedFormat) placement() placement { return s.current.Load().journal }

// Bind durably binds the store to a cluster. It is idempotent, and rejects any other cluster afterward.
func (s *SavedFormat) Bind(cluster uuid.UUID) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.Get()
	switch f.Cluster {
	case cluster:
		return nil
	case uuid.Nil:
		f.Cluster = cluster
		return s.saveLocked(f)
	}
	return fmt.Errorf("%w: store %v belongs to cluster %v, not to %v", chunk.ErrInvalid, f.Store, f.Cluster, cluster)
}

// SetRecovering saves whether the recovery from a lost journal is incomplete. Meanwhile the versions that would not
// continue it reject the directory.
func (s *SavedFormat) SetRecovering(recovering bool) error {
	if s.placement().recovering == recovering {
		return nil
	}
	return s.savePlacement(func(p *placement) { p.recovering = recovering })
}

// ForgetLostJournal assigns the journal to the drive. The journal that replaces the lost one must have a checkpoint.
func (s *SavedFormat) ForgetLostJournal() error {
	return s.savePlacement(func(p *placement) { p.assigned, p.lost = "", false })
}

// savePlacement durably changes the placement. A failure stops the store.
func (s *SavedFormat) savePlacement(change func(*placement)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.Get()
	change(&f.journal)
	return s.saveLocked(f)
}

func (s *SavedFormat) saveLocked(f Format) error {
	if err := f.Write(s.fs); err != nil {
		return s.failOn(err)
	}
	s.current.Store(&f)
	return nil
}
