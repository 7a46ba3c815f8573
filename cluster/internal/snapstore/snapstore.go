// Package snapstore stores Raft snapshots in the layout of raft.FileSnapshotStore, so that older versions
// can read them. Each snapshot is a directory TERM-INDEX-MILLISECONDS with two files:
//
//	state.bin  the state
//	meta.json  its description: position, membership, size and checksum (description.go)
//
// The library's store checksums whatever it is given, and trusts meta.json, also when it chooses the
// snapshots to delete. This one keeps these invariants instead:
//
//   - A snapshot becomes visible, and displaces an older one, only after it was read back from the disk
//     and its content was verified.
//   - A corrupt description is never returned.
//   - List fails if it cannot describe the newest snapshot. The log may not reach back to an older one.
package snapstore

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"hash/crc64"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/durable"
)

const (
	stateFile       = "state.bin"
	descriptionFile = "meta.json"
	tmpSuffix       = ".tmp" // of a snapshot that is being written or removed

	// retained is the number of snapshots to keep. The state machine can still reject the newest.
	retained = 2
)

var ecma = crc64.MakeTable(crc64.ECMA)

// ErrInvalid means that a snapshot's content was already corrupt when the store received it.
var ErrInvalid = errors.New("the Raft snapshot is invalid")

// Store is a raft.SnapshotStore. It is safe for concurrent use. An error about one of its files is an
// *fs.PathError, which wraps chunk.ErrDamaged if the file is corrupt or missing.
type Store struct {
	dir    string
	verify func(state io.Reader) error

	mu sync.Mutex // held while snapshots are listed, appear or disappear
}

// Open opens or creates the store in dir, and removes the files of interrupted snapshots. verify
// checks the content of a snapshot, and returns chunk.ErrDamaged if that is corrupt.
func Open(dir string, verify func(state io.Reader) error) (*Store, error) {
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}

	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), tmpSuffix) {
			continue
		}
		if err := os.RemoveAll(filepath.Join(dir, e.Name())); err != nil {
			return nil, fmt.Errorf("remove an interrupted snapshot: %w", err)
		}
	}
	return &Store{dir: dir, verify: verify}, nil
}

// A name is the parsed name of a snapshot's directory, which is also its ID.
type name struct {
	term, index uint64
	created     int64 // Unix time in milliseconds
}

func (n name) String() string { return fmt.Sprintf("%d-%d-%d", n.term, n.index, n.created) }

func parseName(id string) (n name, ok bool) {
	_, err := fmt.Sscanf(id, "%d-%d-%d", &n.term, &n.index, &n.created)
	return n, err == nil && n.String() == id
}

// names returns the names of the complete snapshots, newest first.
func (s *Store) names() ([]name, error) {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, err
	}

	var names []name
	for _, e := range entries {
		if n, ok := parseName(e.Name()); ok {
			names = append(names, n)
		}
	}
	slices.SortFunc(names, func(a, b name) int {
		return cmp.Or(cmp.Compare(b.term, a.term), cmp.Compare(b.index, a.index), cmp.Compare(b.created, a.created))
	})
	return names, nil
}

// List implements raft.SnapshotStore. It returns only the newest snapshot, if there is one.
func (s *Store) List() ([]*raft.SnapshotMeta, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	names, err := s.names()
	if err != nil || len(names) == 0 {
		return nil, err
	}
	d, err := readDescription(filepath.Join(s.dir, names[0].String()))
	if err != nil {
		return nil, err
	}
	return []*raft.SnapshotMeta{&d.SnapshotMeta}, nil
}

// Lacks reports whether the newest snapshot is known to be absent, incomplete, or older than a log entry. It does not
// verify the state.
func (s *Store) Lacks(entry uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	names, err := s.names()
	if err != nil {
		return errors.Is(err, os.ErrNotExist)
	}
	if len(names) == 0 || names[0].index < entry {
		return true
	}
	return slices.ContainsFunc([]string{stateFile, descriptionFile}, func(file string) bool {
		_, err := os.Stat(filepath.Join(s.dir, names[0].String(), file))
		return errors.Is(err, os.ErrNotExist)
	})
}

// Open implements raft.SnapshotStore. It verifies the snapshot first.
func (s *Store) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	d, err := readDescription(filepath.Join(s.dir, id))
	if err != nil {
		return nil, nil, err
	}
	state, err := openLocked(filepath.Join(s.dir, id, stateFile))
	if err != nil {
		return nil, nil, missingIsDamage(err)
	}

	err = compare(state, d)
	if fromOlderVersion := d.Checksum == ""; err == nil && fromOlderVersion {
		err = s.verifyContent(state, d)
	}
	if err != nil {
		return nil, nil, errors.Join(err, state.Close())
	}
	return &d.SnapshotMeta, state, nil
}

// compare returns an error unless a state file has the size and the checksum of its description.
func compare(state *os.File, d description) error {
	hash := crc64.New(ecma)
	size, err := io.Copy(hash, io.NewSectionReader(state, 0, d.Size+1))
	if err != nil {
		return err
	}

	if size != d.Size || !bytes.Equal(hash.Sum(nil), d.CRC) {
		return damage(state.Name(), "it does not match its checksum")
	}
	return nil
}

// verifyContent returns ErrInvalid if the content of a state file is corrupt.
func (s *Store) verifyContent(state *os.File, d description) error {
	err := s.verify(io.NewSectionReader(state, 0, d.Size))
	if errors.Is(err, chunk.ErrDamaged) {
		return &fs.PathError{Op: "verify", Path: state.Name(), Err: fmt.Errorf("%w: %w", ErrInvalid, err)}
	}
	return err
}

func damage(path, fault string) error {
	return &fs.PathError{Op: "verify", Path: path, Err: fmt.Errorf("%w: %s", chunk.ErrDamaged, fault)}
}

func missingIsDamage(err error) error {
	if failed, ok := errors.AsType[*fs.PathError](err); ok && errors.Is(err, fs.ErrNotExist) {
		return damage(failed.Path, "the file is missing")
	}
	return err
}

// OpenIntact opens the newest snapshot in dir that passes its verification, and changes nothing. It returns
// fs.ErrNotExist if there is none.
func OpenIntact(dir string, verify func(state io.Reader) error) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s := &Store{dir: dir, verify: verify}
	names, err := s.names()
	if err != nil {
		return nil, nil, err
	}

	for _, n := range names {
		meta, state, err := s.Open(n.String())
		damaged := errors.Is(err, chunk.ErrDamaged) || errors.Is(err, ErrInvalid) || errors.Is(err, syscall.EIO)
		if !damaged {
			return meta, state, err
		}
	}
	return nil, nil, fs.ErrNotExist
}
