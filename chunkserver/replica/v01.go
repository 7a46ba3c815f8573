package replica

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// State is the name that version 0.1.0 used.
//
// Deprecated: Use [chunk.CopysetState].
type State = chunk.CopysetState
