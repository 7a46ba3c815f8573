package modeldrive

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// childName is the program name with which Mount starts this program again, to serve a drive. A process
// that used its own drive could not exit while one of its threads waited for that drive.
const childName = "modeldrive"

// deviceName is the only file of the FUSE file system.
const deviceName = "device"

// ServeIfChild serves a drive and exits, if Mount has started this process. main must call it first.
func ServeIfChild() {
	if len(os.Args) != 3 || os.Args[0] != childName {
		return
	}
	size, err := strconv.ParseInt(os.Args[2], 10, 64)
	if err == nil {
		err = serve(os.Args[1], size)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "model drive:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// An order is a request to the process that serves a drive. The zero value changes nothing.
type order struct {
	Model  *Model // to switch to
	Settle bool   // see content.settle
	Loss   *Loss  // to suffer
}

// serve mounts a directory with the device at path, until standard input ends. It executes each order that it reads
// there as JSON, and prints the counters.
func serve(path string, size int64) error {
	timer, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK)
	if err != nil {
		return fmt.Errorf("create a timer: %w", err)
	}
	d := &device{content: newContent(size), began: time.Now(), timer: timer, mechanism: instant{}}
	go d.awaitTimer() // ends with the process
	root := new(fs.Inode)
	_, err = fs.Mount(path, root, &fs.Options{
		OnAdd: func(ctx context.Context) {
			root.AddChild(deviceName, root.NewPersistentInode(ctx, d, fs.StableAttr{}), false)
		},
		AttrTimeout: new(time.Hour),
		MountOptions: fuse.MountOptions{
			Name: childName, DirectMountStrict: true, DisableXAttrs: true, DisableSplice: true,
			MaxWrite: 1 << 20, MaxBackground: 512,
			ExtraCapabilities: fuse.CAP_ASYNC_DIO, // or the loop device has one request in flight
		},
	})
	if err != nil {
		return fmt.Errorf("mount %s: %w", path, err)
	}
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var o order
		if err := in.Decode(&o); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}

		if o.Settle {
			d.content.settle()
			runtime.GOMAXPROCS(4) // a test of power failures needs no exact timing, and idle processors cost CPU time
		}
		if o.Loss != nil {
			d.content.forget(*o.Loss)
		}
		if err := out.Encode(d.control(o.Model)); err != nil {
			return err
		}
	}
}

// device is the file below the loop device.
type device struct {
	fs.Inode
	content *content
	began   time.Time
	timer   int // a timerfd, because Go's timers can be a millisecond late

	mu        sync.Mutex
	mechanism mechanism
	queue     []*request
	counters  Counters
}

// control switches to a model unless it is nil, and returns the counters.
func (d *device) control(m *Model) Counters {
	d.mu.Lock()
	defer d.mu.Unlock()
	if m != nil {
		d.mechanism = m.mechanism(d.content.size(), &d.counters)
		d.advanceLocked()
	}
	return d.counters
}

func (d *device) awaitTimer() {
	timer := os.NewFile(uintptr(d.timer), "timer")
	for {
		var expirations [8]byte
		if _, err := timer.Read(expirations[:]); err != nil {
			panic(err)
		}
		d.mu.Lock()
		d.advanceLocked()
		d.mu.Unlock()
	}
}

// advanceLocked completes the requests that are due, and sets the timer.
func (d *device) advanceLocked() {
	const wakeup = 20 * time.Microsecond // a timer takes longer than this
	now := time.Since(d.began)
	next := d.mechanism.schedule(d.queue, now)
	d.queue = slices.DeleteFunc(d.queue, func(r *request) bool {
		if r.due > now+wakeup {
			next = min(next, r.due)
			return false
		}
		close(r.done)
		return true
	})
	if next == never {
		return
	}
	if err := unix.TimerfdSettime(d.timer, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(next - now))}, nil); err != nil {
		panic(err)
	}
}

// await takes as long as the model needs for a request.
func (d *device) await(op operation, off int64, n int) {
	d.mu.Lock()
	r := &request{op: op, extent: extent{off, off + int64(n)}, arrived: time.Since(d.began), due: never, done: make(chan struct{})}
	d.queue = append(d.queue, r)
	d.counters.Requests++
	if op == flush {
		d.counters.Flushes++
	}
	d.advanceLocked()
	d.mu.Unlock()
	<-r.done
}

// Getattr implements fs.NodeGetattrer.
func (d *device) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode, out.Nlink, out.Size = 0o600, 1, uint64(d.content.size())
	return 0
}

// Open implements fs.NodeOpener.
func (d *device) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, 0, 0
}

// Read implements fs.NodeReader. The loop device stays within the file.
func (d *device) Read(_ context.Context, _ fs.FileHandle, p []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	d.await(read, off, len(p))
	d.content.readAt(p, off)
	return fuse.ReadResultData(p), 0
}

// Write implements fs.NodeWriter.
func (d *device) Write(_ context.Context, _ fs.FileHandle, p []byte, off int64) (uint32, syscall.Errno) {
	d.content.writeAt(p, off)
	d.await(write, off, len(p))
	return uint32(len(p)), 0
}

// Fsync implements fs.NodeFsyncer.
func (d *device) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	done := d.content.beginFlush()
	d.await(flush, 0, 0)
	done()
	return 0
}
