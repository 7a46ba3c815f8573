package store

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// State is the name that version 0.1.0 used.
//
// Deprecated: Use [chunk.CopysetState].
type State = chunk.CopysetState

// LayerDigest is the name that version 0.1.0 used.
//
// Deprecated: Use [layer.Digest].
type LayerDigest = layer.Digest

// FS is the name that version 0.1.0 used.
//
// Deprecated: Use [vfs.FS].
type FS = vfs.FS

// File is the name that version 0.1.0 used.
//
// Deprecated: Use [vfs.File].
type File = vfs.File

// Log is the name that version 0.1.0 used.
//
// Deprecated: Use [vfs.Log].
type Log = vfs.Log

// OSFS is the name that version 0.1.0 used.
//
// Deprecated: Use [vfs.Dir].
func OSFS(dir string) vfs.FS { return vfs.Dir(dir) }
