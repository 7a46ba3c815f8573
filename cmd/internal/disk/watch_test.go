package disk

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// fakeKernel has the devices of a machine. Its fields are guarded by mu.
type fakeKernel struct {
	mu        sync.Mutex
	dead      map[string]bool   // by disk name
	died      func(name string) // the current subscriber
	listenErr error             // the result of the next listen
	noSocket  bool              // the gateway's socket does not exist
	hangs     int               // how many more attempts to reconnect hang
	pollHangs bool              // the next poll hangs
	attempts  int
	log       bytes.Buffer

	machine *Machine
	boot    time.Time
	release chan struct{} // ends all hangs
}

// newFakeKernel returns a machine with the connected disk db. It must run in a synctest bubble.
func newFakeKernel(t *testing.T) *fakeKernel {
	k := &fakeKernel{dead: map[string]bool{}, boot: time.Now(), release: make(chan struct{})}
	k.machine = &Machine{Dir: t.TempDir(), Log: slog.New(slog.NewTextHandler(k, nil))}
	k.attach(t, "db")
	return k
}

func (k *fakeKernel) attach(t *testing.T, name string) {
	r, err := k.machine.open(t.Context(), name, true)
	if err != nil {
		t.Fatal(err)
	}
	defer r.close()
	r.disk = Disk{Name: name, ID: name, Gateway: filepath.Join(k.machine.Dir, "missing.sock")}
	if err := r.write(); err != nil {
		t.Fatal(err)
	}
	k.dead[name] = false
}

func (k *fakeKernel) now() time.Duration { return time.Since(k.boot) }

func (k *fakeKernel) locked(do func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	do()
}

func (k *fakeKernel) Write(p []byte) (n int, err error) {
	k.locked(func() { n, err = k.log.Write(p) })
	return n, err
}

func (k *fakeKernel) Listen(ctx context.Context, died func(string)) (err error) {
	k.locked(func() {
		err, k.listenErr = k.listenErr, nil
		if err == nil {
			k.died = died
		}
	})
	if err == nil {
		<-ctx.Done()
	}
	return err
}

func (k *fakeKernel) Poll(want func(string) bool) (dead []string, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.pollHangs {
		k.pollHangs = false
		k.hang()
	}
	for name, isDead := range k.dead {
		if want(name) && isDead {
			dead = append(dead, name)
		}
	}
	return dead, nil
}

func (k *fakeKernel) reconnect(ctx context.Context, d Disk) (taken bool, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.attempts++
	if k.hangs > 0 {
		k.hangs--
		k.hang()
	}
	if k.noSocket {
		_, _, err := d.dial(ctx)
		return false, err
	}
	taken, k.dead[d.Name] = k.dead[d.Name], false
	return taken, nil
}

// hang blocks like a system call that no context can interrupt. mu must be held.
func (k *fakeKernel) hang() {
	k.mu.Unlock()
	defer k.mu.Lock()
	<-k.release
}

// startWatcher runs a watcher until stop is called or the test ends.
func (k *fakeKernel) startWatcher(t *testing.T) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := k.machine.watch(ctx, k, k.now); err != nil {
			t.Errorf("watch: %v", err)
		}
	})
	t.Cleanup(running.Wait)
	synctest.Wait()
	return func() { cancel(); running.Wait() }
}

// kill ends the connection of db.
func (k *fakeKernel) kill(notify bool) {
	var died func(string)
	k.locked(func() { k.dead["db"], died = true, k.died })
	if notify {
		died("db")
	}
}

// expect lets virtual time pass. Then it checks the connection of db, the lease and the log.
func (k *fakeKernel) expect(t *testing.T, after time.Duration, connected, watched bool, logged string) {
	t.Helper()
	time.Sleep(after)
	synctest.Wait()
	l, err := k.machine.openLease(k.now)
	if err != nil {
		t.Fatal(err)
	}
	defer l.close()
	held, err := l.heldByOther()
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.dead["db"] == connected || held != watched || err != nil || !strings.Contains(k.log.String(), logged) {
		t.Fatalf("connected %t, watched %t, %v; want %t, %t and %q in the log:\n%s", !k.dead["db"], held, err, connected, watched, logged, &k.log)
	}
}

func (k *fakeKernel) expectLost(t *testing.T, want bool) {
	t.Helper()
	if d, err := k.machine.read("db"); err != nil || d.Lost.IsZero() == want {
		t.Fatalf("the disk is lost since %v, %v; want lost: %t", d.Lost, err, want)
	}
}

func watchTest(t *testing.T, test func(*testing.T, *fakeKernel)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newFakeKernel(t)
		defer close(k.release)
		test(t, k)
	})
}

// A gateway removes its socket when it stops, and before it replaces a stale one.
func TestWatcherRetriesWhileTheSocketIsMissing(t *testing.T) {
	watchTest(t, func(t *testing.T, k *fakeKernel) {
		k.noSocket = true
		k.startWatcher(t)
		k.kill(true)
		k.expect(t, time.Second, false, true, "cannot reconnect")
		k.expectLost(t, true)
		k.locked(func() { k.noSocket = false })
		k.expect(t, retryPause, true, true, "reconnected")
		k.expectLost(t, false)
	})
}

func TestWatcherNeedsNoNotification(t *testing.T) {
	watchTest(t, func(t *testing.T, k *fakeKernel) {
		k.listenErr = errors.New("no buffer space available")
		k.startWatcher(t)
		k.kill(false)
		k.expect(t, pollPeriod, true, true, "no buffer space")
		k.kill(true) // the watcher has subscribed again
		k.expect(t, 0, true, true, "")
	})
}

func TestWatcherLeavesWorkingDisksAlone(t *testing.T) {
	watchTest(t, func(t *testing.T, k *fakeKernel) {
		k.dead["without-record"] = true
		k.startWatcher(t)
		k.expect(t, 3*leaseTime, true, true, "")
		if k.attempts > 0 || k.log.Len() > 0 {
			t.Errorf("%d attempts to reconnect, and the log %q", k.attempts, &k.log)
		}
	})
}

func TestCorruptRecordDoesNotStopTheWatcher(t *testing.T) {
	watchTest(t, func(t *testing.T, k *fakeKernel) {
		k.attach(t, "other")
		if err := os.WriteFile(filepath.Join(k.machine.dirOf("other"), recordFile), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		k.dead["db"], k.dead["other"] = true, true
		k.startWatcher(t)
		k.expect(t, 0, true, true, "disk=other")
	})
}

func TestStuckAttemptIsReplaced(t *testing.T) {
	watchTest(t, func(t *testing.T, k *fakeKernel) {
		k.hangs = 1
		stop := k.startWatcher(t)
		k.kill(true)
		k.expect(t, attemptTimeout, false, true, "")
		k.expect(t, 2*pollPeriod, true, true, "is stuck")
		stop() // does not wait for the stuck attempt
		k.expect(t, 0, true, false, "")
	})
}

func TestStuckAttemptsAreBounded(t *testing.T) {
	watchTest(t, func(t *testing.T, k *fakeKernel) {
		k.hangs = maxStuck + 1
		k.startWatcher(t)
		k.kill(true)
		k.expect(t, 2*maxStuck*stuckAfter, false, false, "cannot renew its lease")
		k.startWatcher(t)
		k.expect(t, retryPause, true, true, "replacing it")
	})
}

func TestStuckWatcherIsReplaced(t *testing.T) {
	watchTest(t, func(t *testing.T, k *fakeKernel) {
		k.pollHangs = true
		k.startWatcher(t)
		k.startWatcher(t)
		k.kill(false)
		k.expect(t, leaseTime-time.Second, false, true, "")
		k.expect(t, 2*time.Second, true, true, "replacing it")
		k.expect(t, 0, true, true, "stuck in a check")
	})
}

// The first watcher is stopped in the middle of an outage. The second finishes its work, also if
// something else has reconnected the disk.
func TestNextWatcherContinues(t *testing.T) {
	for name, stillDead := range map[string]bool{"dead": true, "reconnected": false} {
		t.Run(name, func(t *testing.T) {
			watchTest(t, func(t *testing.T, k *fakeKernel) {
				k.noSocket = true
				stop := k.startWatcher(t)
				k.startWatcher(t)
				k.kill(true)
				k.expect(t, time.Second, false, true, "cannot reconnect")
				stop()
				k.locked(func() { k.noSocket, k.dead["db"] = false, stillDead })
				k.expect(t, 2*retryPause, true, true, "")
				k.expectLost(t, false)
			})
		})
	}
}
