package layout

import "github.com/localsnap/localsnap/chunkserver/store/vfs"

// A deviceFS is the file system of a journal device. The operations that a journal uses blame it for their errors,
// so that no caller takes their failure for one of the store's drive.
type deviceFS struct {
	vfs.FS
	dir   string
	blame Blame
}

func (d deviceFS) failed(err error) error { return d.blame(d.dir, Failed, err) }

func (d deviceFS) opened(file vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, d.failed(err)
	}
	return deviceFile{file, d}, nil
}

func (d deviceFS) Open(name string) (vfs.File, error)   { return d.opened(d.FS.Open(name)) }
func (d deviceFS) Create(name string) (vfs.File, error) { return d.opened(d.FS.Create(name)) }
func (d deviceFS) Mkdir(name string) error              { return d.failed(d.FS.Mkdir(name)) }
func (d deviceFS) Rename(from, to string) error         { return d.failed(d.FS.Rename(from, to)) }
func (d deviceFS) Remove(name string) error             { return d.failed(d.FS.Remove(name)) }
func (d deviceFS) SyncDir(dir string) error             { return d.failed(d.FS.SyncDir(dir)) }

func (d deviceFS) List(dir string) ([]string, error) {
	names, err := d.FS.List(dir)
	return names, d.failed(err)
}

func (d deviceFS) Space() (vfs.Space, error) {
	space, err := d.FS.Space()
	return space, d.failed(err)
}

func (d deviceFS) OpenLog(name string) (vfs.Log, error) {
	log, err := d.FS.OpenLog(name)
	if err != nil {
		return nil, d.failed(err)
	}
	return &deviceLog{log, d}, nil
}

type deviceFile struct {
	vfs.File
	on deviceFS
}

func (f deviceFile) ReadAt(p []byte, off int64) error  { return f.on.failed(f.File.ReadAt(p, off)) }
func (f deviceFile) WriteAt(p []byte, off int64) error { return f.on.failed(f.File.WriteAt(p, off)) }
func (f deviceFile) Sync() error                       { return f.on.failed(f.File.Sync()) }

func (f deviceFile) Size() (int64, error) {
	size, err := f.File.Size()
	return size, f.on.failed(err)
}

func (f deviceFile) Data(off int64) (start, end int64, err error) {
	start, end, err = f.File.Data(off)
	return start, end, f.on.failed(err)
}

type deviceLog struct {
	vfs.Log
	on deviceFS
}

func (l *deviceLog) Begin(off int64, p []byte) error { return l.on.failed(l.Log.Begin(off, p)) }

func (l *deviceLog) Await() (ended bool, err error) {
	ended, err = l.Log.Await()
	return ended, l.on.failed(err)
}
