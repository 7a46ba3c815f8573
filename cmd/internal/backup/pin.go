package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"strings"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A pin is not a lock: Prune skips a pinned backup and continues, because a Prune that waits blocks
// all new backups.
//
// The reader writes its pin and then checks that the manifest exists. Prune deletes manifests and
// then lists the pins again before it deletes any piece. So either the reader fails before it has
// started, or Prune sees the pin. For that case a pin contains a copy of the manifest. Its name
// identifies the backup too, so that even a corrupt pin protects it.

// pinLifetime is how long a pin protects its backup after the last renewal. It leaves time to
// resume an interrupted restore.
const pinLifetime = 24 * time.Hour

// pinHeader is the first line of a pin, in JSON. The manifest follows it.
type pinHeader struct {
	owner
	Seconds int64 // lifetime; stored so that a later version can choose another one
}

// Pin protects a backup from [Repository.Prune]. The caller must call Release or Suspend.
type Pin struct {
	r      *Repository
	object string
	stop   func() // ends the renewal and waits for it; nil if the pin could not be written
}

// Pin pins b and renews the pin in the background. Holder identifies the operation that reads b: a
// later call with the same holder takes over a suspended or abandoned pin. Pin returns [ErrDeleted]
// if b no longer exists.
//
// If the repository is read-only or full, Pin logs a warning and returns a Pin that protects nothing.
func (r *Repository) Pin(ctx context.Context, b Backup, holder string) (*Pin, error) {
	return r.pin(ctx, b, holder, pinLifetime)
}

func (r *Repository) pinObject(b Backup, holder string) string {
	return path.Join(pins, r.folder(b.ID)+"-"+b.Time.UTC().Format(objectLayout)+"-"+r.key.name([]byte("pin " + holder))[:folderLength])
}

// pin implements Pin, for a pin that lasts for lifetime after each renewal.
func (r *Repository) pin(ctx context.Context, b Backup, holder string, lifetime time.Duration) (*Pin, error) {
	header, err := json.Marshal(pinHeader{self(), int64(lifetime.Seconds())})
	if err != nil {
		return nil, err
	}
	manifest, err := formatManifest(b)
	if err != nil {
		return nil, err
	}
	content := append(append(header, '\n'), manifest...)
	p := &Pin{r: r, object: r.pinObject(b, holder)}
	switch err := r.put(ctx, p.object, content); {
	case isReadOnly(err):
		r.log.Warn("cannot pin the backup, so a concurrent prune could delete it; continuing", "backup", b, "err", err)
	case err != nil:
		return nil, err
	default:
		p.stop = every(renewal, func(ctx context.Context) {
			if err := r.put(ctx, p.object, content); err != nil && ctx.Err() == nil {
				r.log.Warn("cannot renew the pin", "backup", b, "err", err)
			}
		})
	}
	if err := r.checkExists(ctx, b); err != nil {
		p.Release(ctx)
		return nil, err
	}
	return p, nil
}

// Suspend stops renewing the pin and leaves it in place for 24 hours, so that the holder can resume.
func (p *Pin) Suspend() {
	if p.stop != nil {
		p.stop()
	}
}

// Release removes the pin, even if ctx is canceled.
func (p *Pin) Release(ctx context.Context) {
	if p.stop == nil {
		return
	}
	p.stop()
	if err := p.r.cleanUp(ctx, p.object); err != nil {
		p.r.log.Warn("cannot remove the pin; it expires in a day", "pin", p.object, "err", err)
	}
}

// checkExists returns ErrDeleted if the manifest of b is gone.
func (r *Repository) checkExists(ctx context.Context, b Backup) error {
	_, err := r.getConfirmed(ctx, r.object(backups, b))
	if errors.Is(err, place.ErrNotExist) {
		return fmt.Errorf("%v %w", b, ErrDeleted)
	}
	return err
}

// every calls do at each interval until stop is called. Stop waits for a call in progress.
func every(interval time.Duration, do func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for sleep.For(ctx, interval) == nil {
			do(ctx)
		}
	}()
	return func() { cancel(); <-done }
}

// storedPin is a pin as Prune reads it.
type storedPin struct {
	pinHeader
	object   place.Object
	manifest string // object name of the pinned backup
	backup   Backup
	err      error // why the content is unreadable
}

// eachPin calls visit for all pins, including expired ones, and stops at the first error.
// Now is the backend's time.
func (r *Repository) eachPin(ctx context.Context, now time.Time, visit func(storedPin) error) error {
	found, err := r.backend.List(ctx, pins)
	if err != nil {
		return err
	}
	for _, o := range found {
		folder, rest, _ := strings.Cut(strings.TrimPrefix(o.Name, pins+"/"), "-")
		p := storedPin{object: o, manifest: path.Join(backups, folder, rest[:max(strings.LastIndexByte(rest, '-'), 0)])}
		if _, ok := manifestTime(p.manifest); !ok {
			continue
		}
		content, err := r.getConfirmed(ctx, o.Name)
		switch {
		case errors.Is(err, place.ErrNotExist):
			continue
		case err == nil:
			header, manifest, _ := bytes.Cut(content, []byte{'\n'})
			if err = json.Unmarshal(header, &p.pinHeader); err == nil {
				p.backup, err = parseManifest(manifest)
			}
		case !errors.Is(err, ErrDamaged) && !errors.Is(err, place.ErrDenied):
			return err
		}
		p.err = err
		if err != nil {
			p.pinHeader = pinHeader{Seconds: int64(pinLifetime.Seconds())}
		}
		if p.expired(now) {
			if p.object, err = r.refresh(ctx, o); err != nil {
				return err
			}
		}
		if err := visit(p); err != nil {
			return err
		}
	}
	return nil
}

// expired reports whether the pin has outlived its lifetime at now, by the backend's clock.
func (p storedPin) expired(now time.Time) bool {
	return now.Sub(p.object.Time).Seconds() > float64(p.Seconds)
}

// active reports whether the holder may still be running at now, by the backend's clock.
func (p storedPin) active(now time.Time) bool {
	return now.Sub(p.object.Time) <= lockTime && !p.dead()
}
