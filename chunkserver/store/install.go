package store

import (
	"context"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

// A Share names blocks of a part that are stored once for this layer and another one.
type Share = journal.Share

// An Install is a [chunk.Copy] that may take blocks from other layers of the receiver.
type Install = journal.Install

// Sharing reports whether the store accepts an [Install] with shares. It never reverts to false.
func (s *Store) Sharing() bool { return false }

// Shared returns the blocks of a part that are shared with layers of volumes with smaller IDs. The
// shares are disjoint. It reads only metadata.
func (s *Store) Shared(of chunk.Part) ([]Share, error) { return nil, s.Err() }

// Install is like [Store.Copy] for several parts, which it applies in order. It calls done once,
// with the first error. A part fails with [ErrNotReady], and stays unchanged, if a block that it
// omits is missing or a block that it shares has another checksum. The other parts are applied.
func (s *Store) Install(ctx context.Context, copyset chunk.CopysetID, parts []Install, done func(error)) error {
	if len(parts) == 0 {
		return fmt.Errorf("%w: no parts to install", chunk.ErrInvalid)
	}
	for i := range parts {
		if err := parts[i].Validate(); err != nil {
			return err
		}
		if len(parts[i].Shares) > 0 && !s.Sharing() {
			return fmt.Errorf("%w: directory format %d cannot share the blocks of %v", chunk.ErrInvalid, s.Format(), parts[i].Part)
		}
	}
	return s.journal.Install(ctx, copyset, parts, nil, done)
}
