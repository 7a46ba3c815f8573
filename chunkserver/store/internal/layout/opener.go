package layout

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A Fault is what is wrong with a journal's directory. It converts to store.JournalFault, which describes the values.
type Fault int

// The kinds of faults.
const (
	Absent Fault = iota + 1
	Foreign
	Stale
	Unfit
	Failed
)

// A Blame returns err as a fault of a journal's directory, unless err is nil or already has such a fault.
type Blame func(dir string, kind Fault, err error) error

// An Opener opens directories on journal devices.
type Opener struct {
	Pin      func(dir string) (fs vfs.FS, release func() error, err error) // any error means that the journal is absent
	Patience vfs.Patience
	Blame    Blame
}

// deviceTimeout is how long a store waits for a device to open.
const deviceTimeout = 10 * time.Second

// openDevice opens a directory, provided that accept returns nil for it. Otherwise it creates nothing there.
//
// A call to a device that hangs cannot be canceled. It continues after the timeout, and then closes the directory.
func (o Opener) openDevice(dir string, accept func(*device) error) (*device, error) {
	type result struct {
		device *device
		err    error
	}
	results, abandoned := make(chan result), make(chan struct{})
	defer close(abandoned)
	go func() {
		d, err := o.pinDevice(dir, accept)
		select {
		case results <- result{d, err}:
		case <-abandoned:
			_ = d.close()
		}
	}()
	select {
	case r := <-results:
		return r.device, r.err
	case <-time.After(deviceTimeout):
		return nil, o.Blame(dir, Absent, fmt.Errorf("its device has not responded for %v", deviceTimeout))
	}
}

// pinDevice is openDevice without the timeout.
func (o Opener) pinDevice(dir string, accept func(*device) error) (*device, error) {
	pinned, unpin, err := o.Pin(dir)
	if err != nil {
		return nil, o.Blame(dir, Absent, err)
	}
	d := &device{dir: dir, fs: deviceFS{&vfs.Patient{FS: pinned, Patience: o.Patience}, dir, o.Blame}, blame: o.Blame}
	check := func() error {
		if err := d.readOwner(); err != nil {
			return err
		}
		return accept(d)
	}
	if err := check(); err != nil { // before Lock, which creates a file
		return nil, errors.Join(err, unpin())
	}
	unlock, err := pinned.Lock(LockFile)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("lock the journal: %w", err), unpin())
	}
	d.release = func() error { return errors.Join(unlock(), unpin()) }
	if err := check(); err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

// Devices holds the open directories that a format needs. The zero value stands for a journal on the drive.
type Devices struct{ current, previous *device }

// Open opens the directories that a store needs.
func (o Opener) Open(f Format) (ds Devices, err error) {
	open := func(at site) (*device, error) {
		if at.dir == "" {
			return nil, nil
		}
		return o.openDevice(at.dir, func(d *device) error { return d.checkCurrent(f.Store, at.move) })
	}
	if ds.current, err = open(f.journal.current); err != nil {
		return Devices{}, err
	}
	if ds.previous, err = open(f.journal.previous); err != nil {
		return Devices{}, errors.Join(err, ds.current.close())
	}
	return ds, nil
}

// Close releases the directories.
func (ds Devices) Close() error { return errors.Join(ds.current.close(), ds.previous.close()) }

// Route locates the segments of a journal. f is the format for which the devices were opened.
func (ds Devices) Route(f Format) journal.Route {
	return journal.Route{Old: ds.previous.files(), New: ds.current.files(), From: f.journal.from}
}

// corrected returns those of the devices whose owner file has a flipped bit.
func (ds Devices) corrected() []*device {
	return slices.DeleteFunc([]*device{ds.current, ds.previous}, func(d *device) bool { return d == nil || !d.owner.corrected })
}

// Corrections describes each flipped bit in the owner files.
func (ds Devices) Corrections() (found []string) {
	for _, d := range ds.corrected() {
		found = append(found, d.correction())
	}
	return found
}

// RewriteCorrected replaces the owner files that have a flipped bit.
func (ds Devices) RewriteCorrected(log *slog.Logger) error {
	for _, d := range ds.corrected() {
		log.Error("damage found", "where", d.correction())
		if err := d.writeOwner(d.owner.store, d.owner.move); err != nil {
			return err
		}
	}
	return nil
}

func (d *device) correction() string {
	return fmt.Sprintf("file %q in %s: a flipped bit was corrected", ownerFile, d.dir)
}
