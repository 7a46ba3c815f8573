package vfstest

import "github.com/localsnap/localsnap/chunkserver/store/vfs"

// PlainDir returns a real directory that uses neither AIO nor io_uring. A goroutine waits for those
// in the network poller, which would stop virtual time.
func PlainDir(dir string) vfs.FS { return plainFS{vfs.Dir(dir)} }

type plainFS struct{ vfs.FS }

func (d plainFS) Open(name string) (vfs.File, error)   { return plain(d.FS.Open(name)) }
func (d plainFS) Create(name string) (vfs.File, error) { return plain(d.FS.Create(name)) }

func (d plainFS) OpenLog(name string) (vfs.Log, error) {
	file, err := d.FS.Open(name)
	if err != nil {
		return nil, err
	}
	return &plainLog{File: file, written: make(chan error, 1), roused: make(chan struct{}, 1)}, nil
}

type plainFile struct{ vfs.File }

func plain(file vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return plainFile{file}, nil
}

func (plainFile) Descriptor() (uintptr, bool) { return 0, false }

// plainLog completes each write in Begin.
type plainLog struct {
	vfs.File
	written chan error
	roused  chan struct{}
}

func (l *plainLog) Begin(off int64, p []byte) error {
	l.written <- l.WriteThrough(p, off)
	return nil
}

func (l *plainLog) Await() (ended bool, err error) {
	select {
	case err := <-l.written:
		return true, err
	case <-l.roused:
		return false, nil
	}
}

func (l *plainLog) Rouse() {
	select {
	case l.roused <- struct{}{}:
	default:
	}
}
