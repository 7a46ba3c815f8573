package supervisor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
	"github.com/localsnap/localsnap/internal/vip"
)

const (
	// startTimeout bounds the wait for a new HAProxy's first reply.
	startTimeout = 5 * time.Second
	// startPause is the least time between two starts, so that one that fails does not keep the machine busy.
	startPause = time.Second
	// maxRetired bounds the processes that only finish their streams. A disk reconnects if its stream ends.
	maxRetired = 8
)

// haproxy is a series of HAProxy processes that share two listeners. A reload starts the next process, and then lets
// the previous one finish its connections.
type haproxy struct {
	dir       directory
	listeners []*os.File // the API's port and the plain port

	current atomic.Pointer[worker]
	retired []*worker
	files   map[string][]byte // that current has loaded

	request  balancer.Request  // the request that render has received last
	rendered map[string][]byte // HAProxy's files for that request; nil if rendering has failed

	starts  int
	started time.Time
	failure error // of the latest start
}

// A worker is one HAProxy process.
type worker struct {
	*process
	check, stats string // the paths of its private sockets
}

func newHAProxy(dir directory, ip netip.Addr) (*haproxy, error) {
	h := &haproxy{dir: dir}
	for _, port := range []uint16{vip.Port, vip.PlainPort} {
		listener, err := listenFreely(netip.AddrPortFrom(ip, port))
		if err != nil {
			h.close()
			return nil, err
		}
		h.listeners = append(h.listeners, listener)
	}
	return h, nil
}

// apply reloads if the request changes a file, or if HAProxy has exited.
func (h *haproxy) apply(r balancer.Request) error {
	files, err := h.render(r)
	if err != nil {
		return err
	}

	if h.runs() && maps.EqualFunc(files, h.files, bytes.Equal) {
		return nil
	}
	if h.failure == nil || time.Since(h.started) > startPause {
		h.failure = h.reload(files)
	}
	return h.failure
}

// runs reports whether there is a current process that has not exited.
func (h *haproxy) runs() bool {
	current := h.current.Load()
	return current != nil && !current.exited()
}

// render returns the files for a request. It reuses its last result, because each step of a session calls it, and
// checking the key pair would be most of a step's work.
func (h *haproxy) render(r balancer.Request) (map[string][]byte, error) {
	if h.rendered != nil && reflect.DeepEqual(r, h.request) {
		return h.rendered, nil
	}

	files, err := renderHAProxy(h.dir, r)
	h.request, h.rendered = r, files
	return files, err
}

// reload leaves the current process in place if the next one does not start.
func (h *haproxy) reload(files map[string][]byte) error {
	for name, content := range files {
		if err := h.dir.write(name, content); err != nil {
			return err
		}
	}
	next, err := h.start()
	if err != nil {
		return err
	}

	h.files = files
	h.retired = slices.DeleteFunc(h.retired, (*worker).exited)
	if previous := h.current.Swap(next); previous != nil {
		previous.signal(syscall.SIGUSR1)
		previous.unlink()
		h.retired = append(h.retired, previous)
	}
	if len(h.retired) > maxRetired {
		h.retired[0].end(syscall.SIGKILL)
	}
	return nil
}

// start returns a new process once that serves.
func (h *haproxy) start() (*worker, error) {
	h.starts, h.started = h.starts+1, time.Now()
	w := &worker{check: h.dir.join(fmt.Sprint("check-", h.starts)), stats: h.dir.join(fmt.Sprint("stats-", h.starts))}

	err := w.spawn(h.dir, h.listeners)
	if err != nil {
		w.unlink()
		return nil, err
	}

	if _, err := get(context.Background(), w.check, balancerPath, startTimeout); err != nil {
		w.end(syscall.SIGKILL)
		w.unlink()
		return nil, errors.New("HAProxy does not start: see journalctl -u localsnap-balancer")
	}
	return w, nil
}

// spawn keeps no descriptor of the private sockets, so that a connection to a process that has exited fails at once.
func (w *worker) spawn(dir directory, listeners []*os.File) (err error) {
	cmd := exec.Command(balancer.HAProxy, "-db", "-f", dir.join(settingsFile), "-f", dir.join(haproxyFile))
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: dir.haproxy}
	cmd.ExtraFiles = slices.Clone(listeners)
	for _, path := range []string{w.check, w.stats} {
		socket, err := listenPrivately(path)
		if err != nil {
			return err
		}
		defer socket.Close()
		cmd.ExtraFiles = append(cmd.ExtraFiles, socket)
	}

	w.process, err = start(cmd)
	return err
}

func (w *worker) unlink() { _, _ = os.Remove(w.check), os.Remove(w.stats) } // systemd removes the directory anyway

// checkSocket returns the current process's socket for checks. Unlike the other methods, it may be called concurrently.
func (h *haproxy) checkSocket() string { return h.current.Load().check }

// endRetired closes the connections of all earlier processes.
func (h *haproxy) endRetired() {
	for _, w := range h.retired {
		w.end(syscall.SIGKILL)
	}
	h.retired = nil
}

func (h *haproxy) close() {
	h.endRetired()
	if w := h.current.Load(); w != nil {
		w.end(syscall.SIGKILL)
		w.unlink()
	}
	for _, listener := range h.listeners {
		listener.Close()
	}
}
