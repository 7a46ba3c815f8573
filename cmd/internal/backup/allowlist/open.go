package allowlist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// lockTimeout is how long a run waits for a lock of the repository. That of a killed runner expires after
// three minutes.
const lockTimeout = 10 * time.Minute

// Getenv returns a setting from the section, the shared file, or the environment. The parts of a
// credential all come from the same one.
func (a Entry) Getenv(name string) string {
	decisive := name
	if name == "AWS_SECRET_ACCESS_KEY" || name == "AWS_SESSION_TOKEN" {
		decisive = "AWS_ACCESS_KEY_ID"
	}
	for _, settings := range []map[string]string{a.Settings, a.shared} {
		if settings[decisive] != "" {
			return settings[name]
		}
	}
	return os.Getenv(name)
}

// KeyText returns the encryption key, or "" if there is none.
func (a Entry) KeyText() (string, error) {
	if a.Settings[varKey] != "" || a.Getenv(VarKeyFile) == "" {
		return a.Settings[varKey], nil
	}
	text, err := identity.ReadSecret(a.Getenv(VarKeyFile))
	if opening, ok := errors.AsType[*fs.PathError](err); ok { // the path may be a secret in the wrong variable
		err = fmt.Errorf("cannot read the file that %s names: %w; for the key itself, use %s", VarKeyFile, opening.Err, varKey)
	}
	return string(text), err
}

// Key returns the parsed encryption key, or nil if there is none.
func (a Entry) Key() (key *backup.Key, err error) {
	text, err := a.KeyText()
	if err == nil && text != "" {
		key, err = backup.ParseKey(text)
	}
	if err != nil {
		return nil, fmt.Errorf("%sthe key of %s: %w", a.keyOrigin, a.Location, err)
	}
	return key, nil
}

// OpenOptions controls [Entry.Open].
type OpenOptions struct {
	Create      bool          // create the repository if there is none
	Unencrypted bool          // Create may do so in S3 without a key
	Patience    time.Duration // how long each request is retried
	Log         *slog.Logger
}

// Open opens the repository. The caller must close it, or its disk cannot be unmounted.
func (a Entry) Open(ctx context.Context, o OpenOptions) (r *backup.Repository, err error) {
	key, err := a.Key()
	if err != nil {
		return nil, err
	}
	backend, err := place.Open(a.Location, a.Getenv)
	if err != nil {
		return nil, err
	}
	log := cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	backend = place.Patient(backend, o.Patience, log)
	switch {
	case o.Create && o.Unencrypted:
		err = backup.Init(ctx, backend, key)
	case o.Create:
		err = backup.InitPrivate(ctx, backend, key)
	}
	if err == nil {
		r, err = backup.Open(ctx, backend, key, lockTimeout, log)
	}
	if err != nil {
		place.Close(backend)
		return nil, err
	}
	return r, nil
}
