package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/user"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Create and Prune each write a lock object and then list the others. Of two processes that start at
// the same time, at least one therefore sees the conflict. Prune keeps its lock while it waits for
// running backups, so that no new ones start. A backup removes its lock while it waits.
//
// Locks are leases. One that has not been renewed for lockTime has expired, and the next process deletes
// it before it reads anything else. The holder detects expiry from the gap between its renewals, measured
// by the backend's clock, so a process that was suspended for an hour does not continue as if it held the
// lock. One window remains: Prune could be suspended just as it sends a delete request. A later Prune or
// Verify would report the missing piece.
//
// A process whose credentials cannot delete marks its lock as released instead. Its backups also ignore expired locks,
// because their holders detect the expiry by themselves.

const (
	lockTime = 3 * time.Minute
	renewal  = lockTime / 6
	// lockPause is the approximate interval between polls for a conflicting lock.
	lockPause = 2 * time.Second
	// releaseTime bounds the deletion of a lock, pin or unfinished manifest.
	releaseTime = 10 * time.Second
)

// purpose is the operation that holds a lock. It is the prefix of the lock's name.
type purpose string

const (
	pruning purpose = "prune"
	// indexing is the purpose of a backup's second lock, under which it changes the ledger's index.
	indexing purpose = "backup-index"
)

// backingUp returns the purpose of a backup of the volume with this folder.
func backingUp(folder string) purpose { return purpose("backup-" + folder) }

// conflicts reports whether an operation must wait for another one.
func (p purpose) conflicts(other purpose) bool {
	if p == indexing { // a prune is waiting for this backup's first lock, so waiting for the prune would deadlock
		return other == indexing
	}
	return p == pruning || other == pruning || p == other
}

// owner identifies the process that holds a lock or pin. Its fields are JSON keys.
type owner struct {
	Who     string // user and host, for messages
	Machine string // see machine
	PID     int

	Released bool `json:",omitempty"` // it has ended the operation, but could not delete its lock
}

// self returns the owner that represents this process.
var self = sync.OnceValue(func() owner {
	host, _ := os.Hostname()
	name := fmt.Sprint("user ", os.Getuid())
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	return owner{Who: name + " on " + host, Machine: machine("/proc"), PID: os.Getpid()}
})

// machine identifies the PID namespace of this process, by the boot ID and the namespace's inode. It returns
// "" if either is hidden, as in some containers and services: the inode alone is the same on many machines.
func machine(proc string) string {
	boot, err := os.ReadFile(proc + "/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	processes, err := os.Readlink(proc + "/self/ns/pid")
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(boot)) + processes
}

// dead reports whether the owner's process is known to have exited.
func (o owner) dead() bool {
	return o.Machine != "" && o.Machine == self().Machine && o.PID > 0 && errors.Is(syscall.Kill(o.PID, 0), syscall.ESRCH)
}

// lock is a lock held by this process.
type lock struct {
	r       *Repository
	purpose purpose
	object  string

	mu      sync.Mutex
	renewed time.Time // last renewal, by the backend's clock; guarded by mu
	at      time.Time // last renewal, by the local clock; guarded by mu
	lost    bool      // the lock may have expired at some point; guarded by mu

	stop         func() // ends the renewal
	listed       bool   // the last listing of the locks included this one
	cannotDelete bool   // the backend has refused to delete another lock
}

// errLost means that the lock was not renewed in time, so a conflicting operation may have run.
var errLost = errors.New("the repository lock expired: this process was suspended or disconnected for too long")

// lock acquires a lock, waiting up to r.lockTimeout for conflicting ones. The caller must release it.
func (r *Repository) lock(ctx context.Context, p purpose) (*lock, error) {
	l := &lock{r: r, purpose: p, object: r.lockNames.begin(p)}
	for began := time.Now(); ; {
		if err := l.renew(ctx); err != nil {
			return nil, errors.Join(err, l.remove(ctx))
		}
		others, err := l.others(ctx)
		if err == nil && len(others) == 0 {
			l.lost = false // an expiry while waiting is irrelevant: there is no conflict now
			l.keep()
			return l, nil
		}
		stays := err == nil && p == pruning && !slices.ContainsFunc(others, func(o other) bool { return o.purpose == pruning })
		if !stays {
			err = errors.Join(err, l.remove(ctx))
		}
		for err == nil && len(others) > 0 {
			if time.Since(began) > r.lockTimeout {
				err = r.inUse(others[0])
				break
			}
			if err = sleep.For(ctx, lockPause/2+rand.N(lockPause)); err == nil {
				others, err = l.others(ctx)
			}
			if stays {
				break // to renew the lock
			}
		}
		if err != nil {
			return nil, errors.Join(err, l.remove(ctx))
		}
		if !stays { // another operation may be about to delete the released lock
			l.object = r.lockNames.begin(p)
		}
	}
}

func (r *Repository) inUse(by other) error {
	return fmt.Errorf("%v is in use by %s, which is running a %s: try again later", r, by.owner.Who, by.purpose.command())
}

// command returns the name of the command that has this purpose.
func (p purpose) command() string { name, _, _ := strings.Cut(string(p), "-"); return name }

// other is a lock held by another operation.
type other struct {
	purpose purpose
	owner   owner
}

// others returns the locks that conflict with l. It deletes expired locks, and conflicting ones of dead processes.
func (l *lock) others(ctx context.Context) (conflicting []other, err error) {
	found, err := l.r.backend.List(ctx, locks)
	if err != nil {
		return nil, err
	}
	l.listed = slices.ContainsFunc(found, func(o place.Object) bool { return o.Name == l.object })
	now := l.now()
	for _, o := range found {
		name := path.Base(o.Name)
		cut := len(name) - len(uuid.Nil.String())
		if o.Name == l.object || cut < 1 || name[0] == '.' || uuid.Validate(name[cut:]) != nil {
			continue // this lock, or a stray file
		}
		theirs := other{purpose: purpose(name[:cut-1])}
		expired := now.Sub(o.Time) > lockTime
		if expired && l.cannotDelete {
			continue
		}
		if expired && !l.r.lockNames.released(o.Name) {
			if o, err = l.r.refresh(ctx, o); err != nil {
				return nil, err
			}
			expired = now.Sub(o.Time) > lockTime
		}
		if !expired && !l.purpose.conflicts(theirs.purpose) {
			continue
		}
		theirs.owner, err = l.r.lockOwner(ctx, o.Name)
		if errors.Is(err, place.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if ended := theirs.owner.Released || theirs.owner.dead(); !expired && !ended {
			conflicting = append(conflicting, theirs)
			continue
		}
		if l.cannotDelete {
			continue
		}
		err = l.r.backend.Delete(ctx, o.Name)
		if errors.Is(err, place.ErrDenied) && l.purpose != pruning {
			l.cannotDelete = true
		} else if err != nil {
			return nil, err
		}
	}
	return conflicting, nil
}

// lockOwner returns the owner of a listed lock. It does not read a lock that this process has released.
func (r *Repository) lockOwner(ctx context.Context, object string) (o owner, err error) {
	if r.lockNames.released(object) {
		return owner{Released: true}, nil
	}

	text, err := r.getConfirmed(ctx, object)
	if err != nil && !errors.Is(err, ErrDamaged) {
		return o, err
	}
	if json.Unmarshal(text, &o) != nil {
		return owner{Who: "an unknown process"}, nil
	}
	return o, nil
}

// refresh requests the time of a listed lock or pin by name. A stale listing would hide its renewals.
func (r *Repository) refresh(ctx context.Context, listed place.Object) (place.Object, error) {
	current, err := r.backend.Stat(ctx, listed.Name)
	if errors.Is(err, place.ErrNotExist) || errors.Is(err, place.ErrDenied) {
		return listed, nil
	}
	return current, err
}

// now estimates the current time by the backend's clock.
func (l *lock) now() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.renewed.Add(time.Since(l.at))
}

// sealOwner returns the stored form of a lock.
func (r *Repository) sealOwner(o owner) (string, error) {
	text, err := json.Marshal(o)
	if err != nil {
		return "", err
	}
	sealed, err := r.seal(text)
	return string(sealed), err
}

// renew rewrites the lock object, and sets l.lost if the lock may have expired since the last renewal.
func (l *lock) renew(ctx context.Context) error {
	if err := l.r.backend.Put(ctx, l.object, []byte(l.r.lockContent)); err != nil {
		return err
	}
	found, err := l.r.backend.Stat(ctx, l.object)
	if errors.Is(err, place.ErrNotExist) { // it was just written, so the reply is probably spurious
		found, err = l.r.backend.Stat(ctx, l.object)
	}
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lost = l.lost || !l.renewed.IsZero() && found.Time.Sub(l.renewed) >= lockTime-renewal
	l.renewed, l.at = found.Time, time.Now()
	return nil
}

// keep starts renewing the lock in the background until it is released.
func (l *lock) keep() {
	l.stop = every(renewal, func(ctx context.Context) {
		if err := l.renew(ctx); err != nil && ctx.Err() == nil {
			l.r.log.Warn("cannot renew the lock", "repository", l.r, "err", err)
		}
	})
}

// held renews the lock, and returns errLost unless it has been held continuously.
func (l *lock) held(ctx context.Context) error {
	if err := l.renew(ctx); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lost {
		return errLost
	}
	return nil
}

// during calls do with a context that ends before the lock can expire. If the last renewal is not recent,
// it renews first. It uses the wall clock, because the monotonic clock stops while a machine is suspended.
func (l *lock) during(ctx context.Context, do func(context.Context) error) error {
	for range 2 {
		l.mu.Lock()
		at := l.at
		l.mu.Unlock()
		if age := time.Now().Round(0).Sub(at.Round(0)); age >= 0 && age < 2*renewal {
			limited, cancel := context.WithDeadlineCause(ctx, at.Add(lockTime-renewal), errLost)
			defer cancel()
			if err := do(limited); err == nil || ctx.Err() != nil || limited.Err() == nil {
				return err
			}
			return errLost
		}
		if err := l.held(ctx); err != nil {
			return err
		}
	}
	return errLost
}

// release removes the lock, even if ctx is canceled.
func (l *lock) release(ctx context.Context) {
	l.stop()
	if err := l.remove(ctx); err != nil {
		l.r.log.Warn("cannot remove the lock; it expires in three minutes", "repository", l.r, "err", err)
	}
}

// remove deletes the lock, or marks it as released if the credentials cannot delete.
func (l *lock) remove(ctx context.Context) error {
	l.r.lockNames.end(l.object)
	err := l.r.cleanUp(ctx, l.object)
	if !errors.Is(err, place.ErrDenied) {
		return err
	}
	released := self()
	released.Released = true
	content, err := l.r.sealOwner(released)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTime)
	defer cancel()
	return l.r.backend.Put(ctx, l.object, []byte(content))
}

// cleanUp deletes an object within releaseTime, even if ctx is canceled.
func (r *Repository) cleanUp(ctx context.Context, object string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTime)
	defer cancel()
	return r.backend.Delete(ctx, object)
}
