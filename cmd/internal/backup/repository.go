package backup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/klauspost/compress/zstd"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Repository is a collection of backups on a backend. It is safe for concurrent use, and many
// processes may use the same repository at once.
type Repository struct {
	backend place.Backend
	id      string
	key     *Key
	log     *slog.Logger
	encoder *zstd.Encoder
	decoder *zstd.Decoder
	slots   chan struct{} // semaphore that bounds the pieces in memory

	lockTimeout time.Duration // how long to wait for a conflicting lock
	lockContent string        // as stored; it is the same for all locks of this process
	lockNames   *lockNames    // ownLocks, except in tests
	upgraded    *atomic.Bool  // the repository has format 2 (format.go)
	index       *indexCache
	until       time.Time  // see Until; zero for no limit
	known       VolumeName // see Knowing
}

// Top-level names in a repository. The package comment describes them.
const (
	pieces     = "pieces"
	backups    = "backups"
	unfinished = "unfinished"
	pins       = "pins"
	damages    = "damaged"
	locks      = "locks"
	checked    = "checked"
	marker     = "localsnap-backups"
)

const (
	// maxPieces is the number of pieces processed concurrently. It is enough to hide the latency of S3.
	maxPieces = 16
	// confirmAttempts is how often getConfirmed requests an object that is listed but not found,
	// and confirmPause is the time between the attempts.
	confirmAttempts = 3
	confirmPause    = 200 * time.Millisecond
)

var (
	// ErrNone means that the backend holds no repository.
	ErrNone = errors.New("no backup repository found")
	// ErrKey means that the key, or its absence, does not match the repository.
	ErrKey = errors.New("wrong key")
	// ErrNeedsKey means that a new repository would store the volumes in a bucket as plain text.
	ErrNeedsKey = errors.New("a new repository in S3 needs a key")
	// ErrDamaged means that an object is corrupt or unreadable. Its text follows the object's name.
	ErrDamaged = errors.New("is damaged")
	// ErrDeleted means that a backup was deleted after it was found. Its text follows the backup's name.
	ErrDeleted = errors.New("was deleted from the repository")
)

// isDamage reports whether err means that an object is corrupt or missing, as opposed to a
// failure of the backend.
func isDamage(err error) bool {
	return errors.Is(err, ErrDamaged) || errors.Is(err, place.ErrNotExist)
}

// isReadOnly reports whether err means that the backend accepts no writes at present.
func isReadOnly(err error) bool {
	return errors.Is(err, place.ErrDenied) || errors.Is(err, place.ErrFull)
}

// Init creates a repository on a backend, unless there is one already. If key is nil, the
// repository is not encrypted. Init also replaces a lost marker, if key matches the existing backups.
func Init(ctx context.Context, backend place.Backend, key *Key) error {
	if _, err := backend.Get(ctx, marker); !errors.Is(err, place.ErrNotExist) {
		return err
	}
	r, err := newRepository(backend, key, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	c, err := r.readManifests(ctx, backups)
	if err != nil {
		return err
	}
	if len(c.volumes) > 0 && len(c.backups()) == 0 {
		return fmt.Errorf("%v: %w: %s is missing, and none of the existing backups can be read", backend, ErrKey, marker)
	}
	// Check again: the first reply may have been spurious, or another process may have been faster.
	if _, err := backend.Get(ctx, marker); !errors.Is(err, place.ErrNotExist) {
		return err
	}
	return backend.Put(ctx, marker, []byte(formatFor(c.backups())+uuid.NewString()+"\n"+key.markerLine()))
}

// InitPrivate is like Init, but returns ErrNeedsKey instead of creating a repository in S3 without a key.
func InitPrivate(ctx context.Context, backend place.Backend, key *Key) error {
	if key != nil || !strings.HasPrefix(backend.String(), "s3://") {
		return Init(ctx, backend, key)
	}

	_, err := backend.Get(ctx, marker)
	if errors.Is(err, place.ErrNotExist) {
		return fmt.Errorf("%v: %w", backend, ErrNeedsKey)
	}
	return err
}

// markerLine returns the marker's third line, which is empty for a nil key.
func (k *Key) markerLine() string {
	if k == nil {
		return ""
	}
	return "encrypted with key " + k.name([]byte("key"))[:16] + "\n"
}

// Close releases the repository's backend.
func (r *Repository) Close() { place.Close(r.backend) }

// Open opens the repository on a backend. Create and Prune wait up to lockTimeout for a process
// that holds a conflicting lock.
func Open(ctx context.Context, backend place.Backend, key *Key, lockTimeout time.Duration, log *slog.Logger) (*Repository, error) {
	found, err := backend.Get(ctx, marker)
	if errors.Is(err, place.ErrNotExist) {
		return nil, fmt.Errorf("%v: %w", backend, ErrNone)
	}
	if err != nil {
		return nil, err
	}
	format := format1
	if strings.HasPrefix(string(found), strings.TrimSpace(format2)) {
		format = format2
	}
	text, known := strings.CutPrefix(string(found), format)
	id, keyLine, complete := strings.Cut(text, "\n")
	switch {
	case !known && !strings.HasPrefix(format, text):
		return nil, fmt.Errorf("%v: unsupported repository format %.60q; a newer version of localsnap may be needed", backend, found)
	case !complete || uuid.Validate(id) != nil:
		return nil, fmt.Errorf("%v: %s %w: it has no repository ID; remove that file, and localsnap backup create --init recreates it",
			backend, marker, ErrDamaged)
	case keyLine == key.markerLine():
	case key == nil:
		return nil, fmt.Errorf("%v: %w: the repository is encrypted, and no key was given", backend, ErrKey)
	case keyLine == "":
		return nil, fmt.Errorf("%v: %w: the repository is not encrypted", backend, ErrKey)
	default:
		return nil, fmt.Errorf("%v: %w: the repository is encrypted with a different key", backend, ErrKey)
	}
	r, err := newRepository(backend, key, log)
	if err != nil {
		return nil, err
	}
	r.id, r.lockTimeout = id, lockTimeout
	r.upgraded.Store(format == format2)
	return r, nil
}

func newRepository(backend place.Backend, key *Key, log *slog.Logger) (*Repository, error) {
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(runtime.GOMAXPROCS(0)))
	if err != nil {
		return nil, err
	}
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(0), zstd.WithDecoderMaxMemory(maxContent), zstd.WithDecodeAllCapLimit(true))
	if err != nil {
		return nil, err
	}
	r := &Repository{backend: backend, key: key, log: log, encoder: encoder, decoder: decoder, slots: make(chan struct{}, maxPieces), upgraded: new(atomic.Bool)}
	r.index = &indexCache{turn: make(chan struct{}, 1)}
	r.lockNames = ownLocks
	r.lockContent, err = r.sealOwner(self())
	return r, err
}

// ID returns the repository's UUID, which does not depend on its location.
func (r *Repository) ID() string { return r.id }

// String returns the repository's location.
func (r *Repository) String() string { return r.backend.String() }

// seal compresses and encrypts content.
func (r *Repository) seal(content []byte) ([]byte, error) {
	return r.key.encrypt(r.encoder.EncodeAll(content, nil))
}

// get reads, decrypts and decompresses an object. It returns ErrDamaged if the object is corrupt.
func (r *Repository) get(ctx context.Context, name string) ([]byte, error) {
	data, err := r.backend.Get(ctx, name)
	if err != nil && !errors.Is(err, place.ErrUnreadable) {
		return nil, err
	}
	if err == nil {
		data, err = r.key.decrypt(data)
	}
	if err == nil {
		data, err = r.decompress(data, contentLimit(name, len(data)))
	}
	if err != nil {
		return nil, fmt.Errorf("%s %w: %w", name, ErrDamaged, err)
	}
	return data, nil
}

// getConfirmed is get for objects whose absence would let Prune delete data: manifests, pins and
// locks. It returns place.ErrNotExist only if a listing confirms that the object is gone. An object
// that stays listed but is not found yields ErrDamaged.
func (r *Repository) getConfirmed(ctx context.Context, name string) ([]byte, error) {
	for attempt := 1; ; attempt++ {
		content, notFound := r.get(ctx, name)
		if !errors.Is(notFound, place.ErrNotExist) {
			return content, notFound
		}
		listed, err := r.backend.List(ctx, path.Dir(name))
		switch {
		case err != nil: // not wrapped, so that it cannot pass for the object's absence
			return nil, fmt.Errorf("cannot confirm that %s is gone: %v", name, err)
		case !slices.ContainsFunc(listed, func(o place.Object) bool { return o.Name == name }):
			return nil, notFound
		case attempt == confirmAttempts:
			return nil, fmt.Errorf("%s %w: it is listed, but reading it fails: %v", name, ErrDamaged, notFound)
		}
		if err := sleep.For(ctx, confirmPause); err != nil {
			return nil, err
		}
	}
}

func (r *Repository) put(ctx context.Context, name string, content []byte) error {
	data, err := r.seal(content)
	if err != nil {
		return err
	}
	return r.backend.Put(ctx, name, data)
}

// pieceObject returns the object name of a piece.
func pieceObject(piece string) string { return path.Join(pieces, piece[:2], piece) }

// piece reads a piece and checks its hash. It reads twice before it reports damage, so that one
// bad reply from a proxy or cache does not condemn an intact piece.
func (r *Repository) piece(ctx context.Context, name string) (content []byte, err error) {
	for range 2 {
		content, err = r.get(ctx, pieceObject(name))
		if err == nil && r.key.name(content) != name {
			err = fmt.Errorf("%s %w: checksum mismatch", pieceObject(name), ErrDamaged)
		}
		if !isDamage(err) {
			break
		}
	}
	return content, err
}
