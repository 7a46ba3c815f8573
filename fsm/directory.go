package fsm

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// RecycleBin is the path of the directory that holds deleted volumes.
const RecycleBin = "/RecycleBin"

// Directory is a named set of volumes and directories. It shares the ID space of volumes.
type Directory struct {
	ID   chunk.VolumeID
	Path string
	User string // owner
	Time uint64 // creation time in microseconds since the epoch
}

// IDs of the built-in directories.
const (
	rootID       chunk.VolumeID = 1
	recycleBinID chunk.VolumeID = 2
)

func (d Directory) table() string { return "directories" }

func (d Directory) key() []byte { return []byte(number(d.ID)) }

func (d Directory) entries() []indexEntry {
	if d.ID == rootID {
		return nil
	}
	dir, name := split(d.Path)
	ref := fileRef(isDirectory, d.ID)
	return []indexEntry{{byName, text(dir), name, ref}, ownerEntry(d.User, d.Path, ref)}
}

// Kinds of fileRef.
const (
	isVolume    = 'v'
	isDirectory = 'd'
)

// fileRef encodes a reference to a volume or directory: u8 kind | u64 id.
func fileRef(which byte, id chunk.VolumeID) string {
	return string(binary.BigEndian.AppendUint64([]byte{which}, uint64(id)))
}

// File is a directory entry. Exactly one field is set.
type File struct {
	Volume    *Volume
	Directory *Directory
}

func (f File) owner() string {
	if f.Volume != nil {
		return f.Volume.User
	}
	return f.Directory.User
}

// CreateDir creates a directory. Its value is the Directory.
type CreateDir struct {
	User string
	Time uint64
	Path string

	Owner string `json:",omitempty" since:"17,refuse"` // owns the new directory instead of User
}

// File returns the volume or directory at path. It must belong to user.
func (s *State) File(user, path string) (File, error) {
	if err := cmp.Or(checkUser(user), checkPath(path)); err != nil {
		return File{}, err
	}
	f, ok := s.lookup(path)
	if !ok {
		return File{}, refuse(NotExist, "%s does not exist", path)
	}
	if !owns(user, f.owner()) {
		return File{}, cmp.Or(s.explainShares(user, f), refuse(NotOwner, "%s does not belong to %s", path, user))
	}
	return f, nil
}

// List returns one page of the entries that user can see in the directory at path, sorted by name,
// and their total number. Root sees all entries; see owned.go for other users.
func (s *State) List(user, path string, p Page) (files []File, total int, err error) {
	if err := cmp.Or(checkUser(user), checkPath(path)); err != nil {
		return nil, 0, err
	}
	if _, err := s.directory(path); err != nil {
		return nil, 0, err
	}
	if user != Root && s.hasIndex(byPossession) {
		files, total = s.listVisible(user, path, p)
	} else {
		files, total = page(s, byName, text(path), p, s.file, nil)
	}
	return files, total, nil
}

// ListAfter is like List, but the page's offset counts from the first entry that follows the path after. That
// path must be empty or in the directory, but need not exist.
func (s *State) ListAfter(user, path, after string, p Page) (files []File, total int, err error) {
	if after == "" {
		return s.List(user, path, p)
	}

	if err := cmp.Or(checkUser(user), checkPath(path), checkPath(after)); err != nil {
		return nil, 0, err
	}
	dir, name := split(after)
	if dir != path {
		return nil, 0, refuse(InvalidArgument, "%s is not in directory %s", after, path)
	}

	next := text(name) // the least key that is greater than name
	if user == Root || !s.hasIndex(byPossession) {
		return s.List(user, path, p.skip(s.rank(byName, text(path), next)))
	}
	foreign, _ := slices.BinarySearch(s.foreignDirs(user, path), next)
	return s.List(user, path, p.skip(foreign+s.rank(byPossession, ownerGroup(user, path), next)))
}

// makeDirectories creates the built-in directories.
func (s *State) makeDirectories(time uint64) {
	put(s, Directory{ID: rootID, Path: "/", User: Root, Time: time})
	put(s, Directory{ID: recycleBinID, Path: RecycleBin, User: Root, Time: time})
	if s.last(counterFile) == 0 {
		s.next(counterFile)
		s.next(counterFile)
	}
}

// file resolves a fileRef.
func (s *State) file(ref []byte) File {
	which, key := ref[0], ref[1:]
	if which == isVolume {
		v, ok := load[Volume](s, key)
		if ok {
			return File{Volume: &v}
		}
	}
	d, ok := load[Directory](s, key)
	if !ok {
		must(fmt.Errorf("an index entry refers to %x, which does not exist", ref))
	}
	return File{Directory: &d}
}

// lookup returns the volume or directory at path.
func (s *State) lookup(path string) (File, bool) {
	if path == "/" {
		return s.file([]byte(fileRef(isDirectory, rootID))), true
	}
	dir, name := split(path)
	ref := s.find(byName, text(dir), name)
	if ref == nil {
		return File{}, false
	}
	return s.file(ref), true
}

// directory returns the directory at path.
func (s *State) directory(path string) (Directory, error) {
	f, ok := s.lookup(path)
	switch {
	case !ok:
		return Directory{}, refuse(NotExist, "directory %s does not exist", path)
	case f.Directory == nil:
		return Directory{}, refuse(InvalidArgument, "%s is a volume, not a directory", path)
	}
	return *f.Directory, nil
}

// parent returns the directory that contains, or would contain, path.
func (s *State) parent(path string) (Directory, error) {
	dir, _ := split(path)
	return s.directory(dir)
}

// admits returns an error unless user may create entries in d.
func (d Directory) admits(user string) error {
	switch {
	case d.ID == rootID:
		return nil
	case !owns(user, d.User):
		return refuse(NotOwner, "directory %s does not belong to %s", d.Path, user)
	case d.ID == recycleBinID:
		return refuse(Unsupported, "%s can contain only deleted volumes", RecycleBin)
	}
	return nil
}

func (c CreateDir) apply(s *State) (any, error) {
	owner := cmp.Or(c.Owner, c.User)
	if err := cmp.Or(checkUser(c.User), checkUser(owner), checkPath(c.Path)); err != nil {
		return nil, err
	}
	if c.Path == "/" {
		return nil, refuse(Exists, "/ is the root directory")
	}
	dir, err := s.parent(c.Path)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(dir.admits(c.User), s.checkNotDeleted(owner)); err != nil {
		return nil, err
	}
	if f, ok := s.lookup(c.Path); ok {
		if f.Directory != nil && f.Directory.User == owner {
			return *f.Directory, nil
		}
		return nil, refuse(Exists, "%s already exists", c.Path)
	}
	d := Directory{ID: chunk.VolumeID(s.next(counterFile)), Path: c.Path, User: owner, Time: c.Time}
	put(s, d)
	return d, nil
}

// delete removes an empty directory.
func (d Directory) delete(s *State) error {
	if d.ID == rootID || d.ID == recycleBinID {
		return refuse(Unsupported, "directory %s is built in and cannot be deleted", d.Path)
	}
	if n := s.count(byName, text(d.Path)); n > 0 {
		return refuse(BadStatus, "directory %s has %s", d.Path, english.Plural(n, "entry", "entries"))
	}
	remove(s, d)
	return nil
}
