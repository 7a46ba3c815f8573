package cluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var errDisk = errors.New("input/output error")

// faulty is a disk whose writes fail or hang from some time on.
type faulty struct {
	disk
	mu   sync.Mutex
	err  error         // of the next writes
	hang chan struct{} // writes wait until it is closed; nil: they don't
}

func (f *faulty) set(err error, hang chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.err, f.hang = err, hang
}

func (f *faulty) fault() error {
	f.mu.Lock()
	err, hang := f.err, f.hang
	f.mu.Unlock()
	if hang != nil {
		<-hang
	}
	return err
}

func (f *faulty) StoreLogs(l []*raft.Log) error {
	return errors.Join(f.fault(), f.disk.StoreLogs(l))
}

func (f *faulty) Set(key, value []byte) error {
	return errors.Join(f.fault(), f.disk.Set(key, value))
}

// nowhere is a disk of which all writes succeed.
type nowhere struct{ disk }

func (nowhere) Steps() uint64                      { return 0 }
func (nowhere) StoreLog(*raft.Log) error           { return nil }
func (nowhere) StoreLogs([]*raft.Log) error        { return nil }
func (nowhere) DeleteRange(_, _ uint64) error      { return nil }
func (nowhere) Set(_, _ []byte) error              { return nil }
func (nowhere) SetUint64(_ []byte, _ uint64) error { return nil }

// writes are all that change a disk.
var writes = map[string]func(disk) error{
	"StoreLog":    func(d disk) error { return d.StoreLog(&raft.Log{Index: 1}) },
	"StoreLogs":   func(d disk) error { return d.StoreLogs([]*raft.Log{{Index: 1}}) },
	"DeleteRange": func(d disk) error { return d.DeleteRange(1, 2) },
	"Set":         func(d disk) error { return d.Set([]byte("k"), []byte("v")) },
	"SetUint64":   func(d disk) error { return d.SetUint64([]byte("k"), 1) },
}

func TestGuardStaysBroken(t *testing.T) {
	virtual(t, func(t *testing.T) {
		f := &faulty{disk: nowhere{}}
		g := newGuard(f, "raft.db", time.Hour)
		for name, write := range writes {
			if err := write(g); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		if g.err() != nil {
			t.Error(g.err())
		}
		f.set(errDisk, nil)
		if err := writes["StoreLogs"](g); !errors.Is(err, errDisk) {
			t.Errorf("a failed write: %v", err)
		}
		f.set(nil, nil)
		g.disk = nil // is not asked again
		for name, write := range writes {
			if err := write(g); !errors.Is(err, errDisk) {
				t.Errorf("%s after a failed write: %v", name, err)
			}
		}
		<-g.broken
	})
}

func TestGuardBoundsWrites(t *testing.T) {
	virtual(t, func(t *testing.T) {
		f := &faulty{disk: nowhere{}}
		g := newGuard(f, "raft.db", time.Millisecond)
		hang := make(chan struct{})
		f.set(nil, hang)
		written := make(chan error)
		go func() { written <- writes["StoreLogs"](g) }()
		<-g.broken
		close(hang)
		if err := <-written; err == nil || err != g.err() {
			t.Errorf("a write that took too long: %v", err)
		}
		if err := g.err(); !strings.Contains(err.Error(), "write the log: the disk takes longer than 1ms") {
			t.Error(err)
		}
	})
}

// slowFlushes is a disk on which each append waits for four flushes. The last one can take longer.
type slowFlushes struct {
	nowhere
	each, last time.Duration
	steps      atomic.Uint64
}

func (d *slowFlushes) Steps() uint64 { return d.steps.Load() }

func (d *slowFlushes) StoreLogs([]*raft.Log) error {
	for _, flush := range []time.Duration{d.each, d.each, d.each, d.last} {
		<-time.After(flush)
		d.steps.Add(1)
	}
	return nil
}

func TestGuardLimitsEachFlush(t *testing.T) {
	for last, wantFailure := range map[time.Duration]bool{9 * time.Second: false, 12 * time.Second: true} {
		synctest.Test(t, func(t *testing.T) {
			g := newGuard(&slowFlushes{each: 9 * time.Second, last: last}, "raft.db", 10*time.Second)
			if err := writes["StoreLogs"](g); (err != nil) != wantFailure {
				t.Errorf("after flushes of 9 s, and one of %v: %v", last, err)
			}
		})
	}
}

// A pause of the process is not mistaken for a slow disk.
func TestGuardToleratesPause(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const limit = 2 * time.Second
	if os.Getenv("LOCALSNAP_STAND_STILL") != "" { // the process that does
		f, hang := &faulty{disk: nowhere{}}, make(chan struct{})
		f.set(nil, hang)
		g := newGuard(f, "raft.db", limit)
		go func() {
			fmt.Println("writing")
			fmt.Scanln()
			close(hang)
		}()
		if err := writes["StoreLogs"](g); err != nil {
			t.Fatal(err)
		}
		return
	}
	child := exec.Command(os.Args[0], "-test.run=^TestGuardToleratesPause$")
	child.Env = append(os.Environ(), "LOCALSNAP_STAND_STILL=yes")
	in, err := child.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := child.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewScanner(out)
	lines.Scan() // it is writing
	child.Process.Signal(syscall.SIGSTOP)
	time.Sleep(limit + limit/8)
	child.Process.Signal(syscall.SIGCONT)
	fmt.Fprintln(in)
	for lines.Scan() {
		t.Log(lines.Text())
	}
	if err := child.Wait(); err != nil {
		t.Error(err)
	}
}

// startOnFaultyDisks starts a cluster whose disks have no faults yet.
func startOnFaultyDisks(t *testing.T) (c *trio, disks []*faulty) {
	c, disks = newTrio(t), make([]*faulty, 3)
	for i := range c.config {
		c.config[i].DiskTimeout = 5 * time.Second // also bounds the shutdown of healthy members
		c.config[i].disk = func(d disk) disk {
			disks[i] = &faulty{disk: d}
			return disks[i]
		}
	}
	c.startAll()
	return c, disks
}

// A leader whose disk fails or hangs acknowledges nothing more and is replaced, although its
// heartbeats need no disk.
func TestLeaderWithBadDisk(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		err  error
		hang bool
		why  string
		lost string // why its term ends
	}{
		"fails": {errDisk, false, "input/output error", "input/output error"},
		"hangs": {nil, true, "wait first", "its disk hangs"},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c, disks := startOnFaultyDisks(t)
				c.put(1, "one")
				bad := c.leader()
				n := c.node[bad]
				duty := startDuty(t.Context(), t, n)
				term := recv(t, duty.terms)
				var hang chan struct{}
				if test.hang {
					hang = make(chan struct{})
				}
				disks[bad].set(test.err, hang)
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				applied := make(chan error)
				go func() {
					_, err := n.Apply(ctx, register(1, "two"))
					applied <- err
				}()
				if err := recv(t, n.Failed()); !strings.Contains(err.Error(), test.why) {
					t.Errorf("gave up because: %v", err)
				}
				recv(t, term.Done())
				if cause := context.Cause(term); !strings.Contains(cause.Error(), test.lost) {
					t.Errorf("its term ended with %v", cause)
				}
				if _, err := n.Apply(ctx, register(1, "three")); !errors.Is(err, ErrNotLeader) {
					t.Errorf("Apply after it: %v", err)
				}
				c.node[bad] = nil
				c.put(2, "after")
				c.node[bad] = n
				if hang != nil {
					close(hang)
				}
				if err := recv(t, applied); !errors.Is(err, ErrUnknown) {
					t.Errorf("Apply: %v", err)
				}
				c.stop(bad)
				duty.wait()
				c.settled()
			})
		})
	}
}

// A failure to write the term stops the member without a panic.
func TestTermCantBeWritten(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, disks := startOnFaultyDisks(t)
		leader := c.leader()
		c.put(1, "one")
		for i := range c.node {
			disks[i].set(errDisk, nil)
		}
		c.node[leader].leave()
		var err error
		select { // the first one that stands for election
		case err = <-c.node[(leader+1)%3].Failed():
		case err = <-c.node[(leader+2)%3].Failed():
		}
		if !errors.Is(err, errDisk) {
			t.Errorf("gave up because: %v", err)
		}
	})
}

// A command that the state cannot decode or store stops the member without a panic, and is not
// acknowledged.
func TestStateMachineFailure(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.put(1, "one")
		n := c.node[c.leader()]
		unknown := []byte{200, 1, '{', '}'}
		if _, err := n.submit(t.Context(), untracked, func() raft.Future { return n.raft.Apply(unknown, 0) }); !errors.Is(err, ErrUnknown) {
			t.Errorf("Apply: %v", err)
		}
		if _, err := get(t.Context(), n, 1); !errors.Is(err, ErrNotLeader) {
			t.Errorf("Read after it: %v", err)
		}
		if err := recv(t, n.Failed()); !strings.Contains(err.Error(), "install the version") {
			t.Errorf("gave up because: %v", err)
		}
	})
}

func TestCloseGivesUpOnDisk(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, disks := startOnFaultyDisks(t)
		bad := (c.leader() + 1) % 3
		n := c.node[bad]
		hang := make(chan struct{})
		disks[bad].set(nil, hang)
		c.put(1, "one")
		recv(t, n.Failed())
		c.node[bad] = nil
		promptly(t, "Close", func() {
			if err := n.Close(); err == nil || !strings.Contains(err.Error(), "is hanging") {
				t.Errorf("Close while a write hangs: %v", err)
			}
		})
		// The member releases its files once the disk responds, and can then start again.
		disks[bad].set(nil, nil)
		close(hang)
		c.start(bad)
		c.settled()
	})
}

// A member that stops still completes its pending requests, even those that are not applied yet.
func TestStoppedMemberCompletesRequests(t *testing.T) {
	virtual(t, func(t *testing.T) {
		for range 3 {
			c := newMembers(t, "a")
			c.start(0)
			c.put(1, "one")
			n := c.node[0]
			var asking sync.WaitGroup
			for i := range uint64(100) {
				asking.Go(func() {
					for err := error(nil); err == nil; {
						_, err = n.Apply(context.Background(), register(i, "two"))
					}
				})
			}
			c.put(2, "among them")
			n.disk.fail(errDisk)
			promptly(t, "answers", asking.Wait)
		}
	})
}
