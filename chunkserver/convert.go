package chunkserver

import (
	"context"

	"github.com/localsnap/localsnap/chunkserver/sleep"
)

// lastInPlace is the newest directory format that needs no conversion of the stored data.
const lastInPlace = 6

// advance moves the directory toward format, which all chunkservers support. A directory that holds
// data is converted only with the leader's permit. An older leader never grants one.
func (s *Server) advance(format int, permitted bool) error {
	if !permitted && format > max(lastInPlace, s.store.Format()) && !s.empty() {
		format = lastInPlace
	}
	return s.store.Advance(format)
}

// advanceSoon is like advance, but does not wait for the disk, because the leader would take a pause
// in the heartbeats for a failure. A directory that is not yet ready for a conversion drops the permit.
func (s *Server) advanceSoon(format int, permitted bool) error {
	if s.store.Format() >= min(format, lastInPlace) {
		return s.advance(format, permitted)
	}
	if s.advancing.CompareAndSwap(false, true) {
		s.running.Go(func() {
			defer s.advancing.Store(false)
			s.advance(format, false) // a store failure stops the server
		})
	}
	return nil
}

// empty reports whether the store holds no data.
func (s *Server) empty() bool {
	usage, err := s.store.Usage()
	return err == nil && usage.Used == 0
}

// awaitSharing waits for the conversion of an empty directory, which takes a moment, so that its
// first resyncs keep the sharing of flattened clones.
func (s *Server) awaitSharing(ctx context.Context) {
	for s.store.Conversion().Active && !s.store.Sharing() && s.empty() && sleep.For(ctx, minBackoff) == nil {
	}
}
