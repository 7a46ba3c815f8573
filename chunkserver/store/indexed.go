package store

import (
	"errors"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/internal/metadb"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// indexed holds the open files of a directory, except for its journal.
type indexed struct {
	meta        *metadb.DB
	data, pages *blockspace.Space
	index       *index.Table
}

// An openMode specifies how openIndexed treats the files.
type openMode int

const (
	useFiles     openMode = iota
	inspectFiles          // read-only
	createFiles           // with an empty database, and with the other files created unless they exist
)

// openIndexed opens the files of a store, whose database has the given name.
func openIndexed(dir vfs.FS, database string, store uuid.UUID, mode openMode, opts Options) (_ *indexed, err error) {
	if mode != createFiles {
		if err := layout.RequireFile(dir, database); err != nil {
			return nil, err
		}
	}
	x := new(indexed)
	x.meta, err = metadb.Open(dir, database, store, mode == inspectFiles)
	if errors.Is(err, ErrDamaged) && mode == useFiles {
		return nil, needsRebuild(err)
	} else if err != nil {
		return nil, err
	}
	if mode == useFiles {
		x.meta.KV().Corrupt = needsRebuild
	}
	if x.pages, err = blockspace.Open(dir, layout.IndexFile, x.meta.KV(), mode == createFiles, opts.Log); err != nil {
		return nil, errors.Join(err, x.meta.Close())
	}
	if x.data, err = blockspace.Open(dir, files.SlotFile, x.meta.KV(), mode == createFiles, opts.Log); err != nil {
		return nil, errors.Join(err, x.pages.Close(), x.meta.Close())
	}
	probe := func() error { return layout.ProbeDisk(dir) }
	x.index = index.New(x.meta.KV(), x.data, x.pages, probe, opts.indexCacheBytes())
	return x, nil
}

func (x *indexed) close() error { return errors.Join(x.data.Close(), x.pages.Close(), x.meta.Close()) }
