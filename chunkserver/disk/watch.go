package disk

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/cluster/durable"
)

const (
	// retryPause is between two tries to connect a disk again. Its requests wait meanwhile.
	retryPause = 200 * time.Millisecond
	// tellPeriod is how often the log says that a disk still has no connection.
	tellPeriod = 30 * time.Second
)

// Watch gives disks new connections when they have lost theirs, until ctx ends. Disks don't
// need it otherwise: it can be killed and started again at any time.
// One that is started while another runs waits for its end.
func (m *Machine) Watch(ctx context.Context) error {
	post, err := m.post()
	if err != nil {
		return err
	}
	defer post.close()
	if err := post.lock(ctx); err != nil {
		return err
	}
	c, err := openControl()
	if err != nil {
		return err
	}
	defer c.close()
	if err := c.listen(); err != nil {
		return err
	}
	w := &watch{machine: m, looking: make(map[string]bool)}
	defer w.looks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	disks, err := m.records()
	if err != nil {
		return err
	}
	for _, d := range disks { // nobody has listened until now
		w.look(ctx, d.Name)
	}
	// Watch does not wait for this goroutine. It ends with ctx, unless fstrim is blocked on a
	// disk that only the next watcher can reconnect.
	go m.trimDaily(ctx)
	return c.deaths(ctx, func(index int) {
		if name := nameOfDevice(index); name != "" {
			w.look(ctx, name)
		}
	})
}

// Watched reports whether somebody on this machine watches its disks.
func (m *Machine) Watched() (bool, error) {
	post, err := m.post()
	if err != nil {
		return false, err
	}
	defer post.close()
	err = unix.Flock(int(post.dir.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return true, nil
	}
	return false, err
}

// post is the directory of all disks, which who watches has locked.
func (m *Machine) post() (*record, error) {
	path := filepath.Dir(m.dirOf(""))
	if err := durable.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}
	dir, err := os.Open(path)
	return &record{dir: dir}, err
}

// watch is the disks that may have to be connected again.
type watch struct {
	machine *Machine
	looks   sync.WaitGroup

	mu sync.Mutex
	// looking is the disks that are seen to; true if there is a reason to do so once more.
	looking map[string]bool // guarded by mu
}

// look begins to connect a disk again if it has to be.
func (w *watch) look(ctx context.Context, name string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, looking := w.looking[name]
	w.looking[name] = looking
	if looking {
		return
	}
	w.looks.Go(func() {
		for again := true; again; {
			w.machine.reconnect(ctx, name)
			w.mu.Lock()
			if again = w.looking[name]; again {
				w.looking[name] = false
			} else {
				delete(w.looking, name)
			}
			w.mu.Unlock()
		}
	})
}

// reconnect gives a disk a new connection if it has none, however long that takes.
func (m *Machine) reconnect(ctx context.Context, name string) {
	log, began, told := m.log().With("disk", name), time.Now(), time.Time{}
	for ctx.Err() == nil {
		d, err := m.read(name)
		taken := false
		if err == nil && !d.Fuse {
			taken, err = (kernel{}).reconnect(ctx, d)
		}
		if errors.Is(err, nbd.ErrUnknownExport) {
			err = m.judge(ctx, d, err)
		}
		switch {
		case taken:
			log.Info("connected again", "after", time.Since(began).Round(time.Millisecond))
			fallthrough
		case err == nil, errors.Is(err, ErrNotAttached), errors.Is(err, fs.ErrNotExist), errors.Is(err, errEnded):
			m.lose(d, false)
			return
		case errors.Is(err, ErrReplaced):
			log.Error("the disk is ended", "err", err)
			return
		}
		if ctx.Err() == nil && time.Since(told) > tellPeriod {
			log.Warn("no connection; what uses the disk waits", "since", began.Format(time.TimeOnly), "err", err)
			m.lose(d, true)
			told = time.Now()
		}
		sleep.For(ctx, retryPause)
	}
}

// judge looks whether a gateway refuses a disk because another one has taken its place. It
// ends the disk's device then: what that holds is older than what others have written since.
func (m *Machine) judge(ctx context.Context, d Disk, refused error) error {
	if _, err := m.reservation(ctx, d); !errors.Is(err, ErrReplaced) {
		return refused
	}
	now, err := m.read(d.Name)
	if err != nil || now.Reservation != d.Reservation { // detached, and perhaps attached anew
		return err
	}
	return errors.Join(d.replaced(), d.driver().disconnect(d))
}
