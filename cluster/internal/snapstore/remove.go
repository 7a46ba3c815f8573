package snapstore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/flock"
)

// A snapshot is removed in two steps. A rename hides it first, so that a crash leaves no part of it that looks corrupt.
// Its state file then shrinks step by step before its deletion, so that the log's flushes do not wait for that.
//
// A slow follower may still be receiving the snapshot. So each reader holds a shared lock on the state file, and a
// locked file does not shrink.

// Remove deletes a snapshot, if it exists.
func (s *Store) Remove(id string) error {
	s.mu.Lock()
	err := s.hideLocked(id)
	s.mu.Unlock()

	if err != nil {
		return err
	}
	return s.deleteHidden(id)
}

// hideLocked renames a snapshot, if it exists, so that the store no longer lists it.
func (s *Store) hideLocked(id string) error {
	path := filepath.Join(s.dir, id)
	if err := durable.Replace(path, path+tmpSuffix); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// deleteHidden deletes the files of a snapshot that is hidden or incomplete. That takes long, so the caller must not
// hold the mutex. A failure to shrink the state file is ignored, because the deletion frees its space too.
func (s *Store) deleteHidden(id string) error {
	_ = s.shrinkUnlessInUse(filepath.Join(id+tmpSuffix, stateFile))
	return os.RemoveAll(filepath.Join(s.dir, id+tmpSuffix))
}

// shrinkUnlessInUse shrinks a file below the store's directory. It spares one that a reader has locked, that has
// another hard link, or that a symbolic link has moved out of the store.
func (s *Store) shrinkUnlessInUse(name string) error {
	root, err := os.OpenRoot(s.dir)
	if err != nil {
		return err
	}
	defer root.Close()

	state, err := root.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer state.Close()

	info, err := state.Stat()
	if err != nil {
		return err
	}
	if hasOtherName := info.Sys().(*syscall.Stat_t).Nlink > 1; hasOtherName {
		return nil
	}
	if err := flock.Try(state); err != nil {
		return err
	}
	return durable.Shrink(state)
}

// openLocked opens a state file, which does not shrink until it is closed. If the file system has no locks, no file shrinks.
func openLocked(path string) (*os.File, error) {
	state, err := os.Open(path)
	if err != nil {
		return nil, err
	}

	if errors.Is(flock.TryShared(state), syscall.EWOULDBLOCK) {
		return nil, errors.Join(fmt.Errorf("open %s: newer snapshots have just displaced it", path), state.Close())
	}
	return state, nil
}
