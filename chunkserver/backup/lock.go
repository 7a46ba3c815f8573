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

	"github.com/localsnap/localsnap/chunkserver/backup/place"
	"github.com/localsnap/localsnap/chunkserver/sleep"
)

// Whoever works in a repository puts a lock there first, and then looks for locks that oppose it. So of two
// that begin at once at least one sees the other. Prune keeps its lock while it waits for backups to end, so
// that no more of them begin. All others take theirs back, and wait without one.
//
// A lock is renewed all the time. One that was not renewed for lockTime counts no more and is deleted by who
// finds it, before that one looks at anything else. Its holder finds out by itself, as the times of two
// renewals are further apart: all these times are given by the place. So whoever was asleep for an hour
// doesn't go on as if nothing had happened. Only a pruning that falls asleep in the instant in which it sends a
// request to delete something could do harm, and Prune or Verify would then say so.

const (
	lockTime = 3 * time.Minute
	renewal  = lockTime / 6
	// lockPause is how long somebody who waits looks away.
	lockPause = 2 * time.Second
	// releaseTime bounds how long the end of work waits for the place.
	releaseTime = 10 * time.Second
)

// purpose is what a lock is for: the beginning of its name.
type purpose string

const pruning purpose = "prune"

// backingUp is the purpose of a process that backs up a volume, given by its folder.
func backingUp(folder string) purpose { return purpose("backup-" + folder) }

// opposes reports whether two can't be at work at once.
func (p purpose) opposes(other purpose) bool { return p == pruning || other == pruning || p == other }

// owner says who has a lock.
type owner struct {
	Who     string // for people
	Machine string // its boot, and the processes that it sees; empty if that can't be told
	PID     int
}

// self is this process.
var self = sync.OnceValue(func() owner {
	host, _ := os.Hostname()
	name := fmt.Sprint("user ", os.Getuid())
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	return owner{Who: name + " on " + host, Machine: machine("/proc"), PID: os.Getpid()}
})

// machine tells apart all that have processes of their own. Containers and services may not see all of /proc:
// then it is empty, as the rest is alike on many machines.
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

// dead reports whether it is known that the owner's process has ended.
func (o owner) dead() bool {
	return o.Machine != "" && o.Machine == self().Machine && o.PID > 0 && errors.Is(syscall.Kill(o.PID, 0), syscall.ESRCH)
}

// lock is that of this process.
type lock struct {
	r       *Repository
	purpose purpose
	object  string

	mu      sync.Mutex
	renewed time.Time // by the place; guarded by mu
	at      time.Time // when that was here; likewise
	lost    bool      // it may have counted as abandoned; likewise

	stop func() // ends the renewal
}

// errLost: the lock was not renewed in time, so somebody else may have been at work.
var errLost = errors.New("was cut off from the place, or asleep, for too long")

// lock waits until nobody is at work who opposes the purpose. The caller must release the lock.
func (r *Repository) lock(ctx context.Context, p purpose) (*lock, error) {
	l := &lock{r: r, purpose: p, object: path.Join(locks, string(p)+"-"+uuid.NewString())}
	for began := time.Now(); ; {
		if err := l.renew(ctx); err != nil {
			return nil, errors.Join(err, l.remove(ctx))
		}
		others, err := l.others(ctx)
		if err == nil && len(others) == 0 {
			l.lost = false // whatever was before, nobody is at work now
			l.keep()
			return l, nil
		}
		stays := err == nil && p == pruning && !slices.ContainsFunc(others, func(o other) bool { return o.purpose == pruning })
		if !stays {
			err = errors.Join(err, l.remove(ctx))
		}
		for err == nil && len(others) > 0 {
			if time.Since(began) > r.lockTimeout {
				err = fmt.Errorf("%v is in use by %s, who has begun a %s: try again later", r, others[0].owner.Who, others[0].purpose.word())
				break
			}
			if err = sleep.For(ctx, lockPause/2+rand.N(lockPause)); err == nil {
				others, err = l.others(ctx)
			}
			if stays {
				break // and renew it
			}
		}
		if err != nil {
			return nil, errors.Join(err, l.remove(ctx))
		}
	}
}

// word is the purpose as people know it.
func (p purpose) word() string { word, _, _ := strings.Cut(string(p), "-"); return word }

// other is the lock of somebody else.
type other struct {
	purpose purpose
	owner   owner
}

// others returns the locks that oppose l. It deletes those that are abandoned.
func (l *lock) others(ctx context.Context) (opposed []other, err error) {
	found, err := l.r.backend.List(ctx, locks)
	if err != nil {
		return nil, err
	}
	now := l.now()
	for _, o := range found {
		name := path.Base(o.Name)
		cut := len(name) - len(uuid.Nil.String())
		if o.Name == l.object || cut < 1 || name[0] == '.' || uuid.Validate(name[cut:]) != nil {
			continue // this lock, or a stray file
		}
		theirs := other{purpose: purpose(name[:cut-1])}
		text, err := l.r.getConfirmed(ctx, o.Name)
		if errors.Is(err, place.ErrNotExist) {
			continue
		}
		if err != nil && !errors.Is(err, ErrDamaged) {
			return nil, err
		}
		if json.Unmarshal(text, &theirs.owner) != nil {
			theirs.owner = owner{Who: "somebody"}
		}
		if now.Sub(o.Time) > lockTime || theirs.owner.dead() {
			if err := l.r.backend.Delete(ctx, o.Name); err != nil {
				return nil, err
			}
		} else if l.purpose.opposes(theirs.purpose) {
			opposed = append(opposed, theirs)
		}
	}
	return opposed, nil
}

// now returns the time by the clock of the place.
func (l *lock) now() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.renewed.Add(time.Since(l.at))
}

// renew puts the lock, and finds out whether it can have counted as abandoned since the last time.
func (l *lock) renew(ctx context.Context) error {
	text, err := json.Marshal(self())
	if err != nil {
		return err
	}
	if err := l.r.put(ctx, l.object, text); err != nil {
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

// keep renews the lock until it is released.
func (l *lock) keep() {
	l.stop = every(renewal, func(ctx context.Context) {
		if err := l.renew(ctx); err != nil && ctx.Err() == nil {
			l.r.log.Warn("cannot renew the lock", "repository", l.r, "error", err)
		}
	})
}

// held returns an error unless the lock has held without a break up to now.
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

// during does what is right only while the lock holds. It asks the place first if the lock is about to count no
// more, by the clock of the wall, which goes on while a machine sleeps.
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

// release takes the lock back, also if ctx has ended.
func (l *lock) release(ctx context.Context) {
	l.stop()
	if err := l.remove(ctx); err != nil {
		l.r.log.Warn("the lock stays for some minutes", "place", l.r, "error", err)
	}
}

func (l *lock) remove(ctx context.Context) error { return l.r.cleanUp(ctx, l.object) }

// cleanUp deletes an object within releaseTime, even if ctx is canceled.
func (r *Repository) cleanUp(ctx context.Context, object string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTime)
	defer cancel()
	return r.backend.Delete(ctx, object)
}
