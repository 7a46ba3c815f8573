package snapstore

import (
	"errors"
	"hash"
	"hash/crc64"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/durable"
)

// A sink is a snapshot that is being written.
type sink struct {
	store       *Store
	description description
	dir         string // ends with tmpSuffix
	state       *os.File
	paced       io.Writer // writes to the state file, and flushes it piece by piece
	hash        hash.Hash64
	ended       bool // Close or Cancel was called
}

// Create implements raft.SnapshotStore.
func (s *Store) Create(version raft.SnapshotVersion, index, term uint64, members raft.Configuration, membersIndex uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	names, err := s.names()
	if err != nil {
		return nil, err
	}

	// The replacement of a corrupt snapshot may have the same position. It must count as the newer one,
	// even if the clock was set back.
	n := name{term: term, index: index, created: time.Now().UnixMilli()}
	if len(names) > 0 {
		n.created = max(n.created, names[0].created+1)
	}

	dir := filepath.Join(s.dir, n.String()+tmpSuffix)
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	state, err := os.OpenFile(filepath.Join(dir, stateFile), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}

	meta := raft.SnapshotMeta{Version: version, ID: n.String(), Index: index, Term: term, Configuration: members, ConfigurationIndex: membersIndex}
	return &sink{store: s, description: description{SnapshotMeta: meta}, dir: dir, state: state, paced: durable.Paced(state), hash: crc64.New(ecma)}, nil
}

func (s *sink) ID() string { return s.description.ID }

func (s *sink) Write(p []byte) (int, error) {
	n, err := s.paced.Write(p)
	s.hash.Write(p[:n])
	s.description.Size += int64(n)
	return n, err
}

// Cancel discards the snapshot, unless it is already closed.
func (s *sink) Cancel() error {
	if s.ended {
		return nil
	}
	s.ended = true
	return errors.Join(s.state.Close(), s.store.deleteHidden(s.ID()))
}

// Close verifies the snapshot and makes it visible. It discards one that fails the verification.
func (s *sink) Close() error {
	if s.ended {
		return nil
	}
	if err := s.complete(); err != nil {
		return errors.Join(err, s.Cancel())
	}

	s.ended = true
	return errors.Join(s.store.publish(s.dir, s.ID()), s.state.Close())
}

// complete makes both files durable, and reads them back.
func (s *sink) complete() error {
	if err := s.state.Sync(); err != nil {
		return err
	}
	_ = unix.Fadvise(int(s.state.Fd()), 0, 0, unix.FADV_DONTNEED) // not all file systems have a cache

	s.description.CRC = s.hash.Sum(nil)
	if err := compare(s.state, s.description); err != nil {
		return err
	}
	if err := s.store.verifyContent(s.state, s.description); err != nil {
		return err
	}

	if err := s.description.write(s.dir); err != nil {
		return err
	}
	_, err := readDescription(s.dir)
	return err
}

// publish makes a complete snapshot visible, and removes the oldest ones.
func (s *Store) publish(dir, id string) error {
	displaced, err := s.displace(dir, id)
	for _, old := range displaced {
		err = errors.Join(err, s.deleteHidden(old))
	}
	return err
}

// displace renames a complete snapshot, which is the commit point. It hides the oldest ones, and returns their IDs.
func (s *Store) displace(dir, id string) (hidden []string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := durable.Replace(dir, filepath.Join(s.dir, id)); err != nil {
		return nil, err
	}

	names, err := s.names()
	if err != nil {
		return nil, err
	}
	for _, old := range names[min(retained, len(names)):] {
		if err := s.hideLocked(old.String()); err != nil {
			return hidden, err
		}
		hidden = append(hidden, old.String())
	}
	return hidden, nil
}
