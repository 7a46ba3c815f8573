package place_test

import (
	"context"
	"errors"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// bucket serves m over S3 on loopback, and opens where with the given access key.
func bucket(t *testing.T, m *placetest.Memory, where, key string) place.Backend {
	t.Helper()
	server := httptest.NewServer(m.S3())
	t.Cleanup(server.Close)
	p, err := place.Open(where, func(name string) string {
		return map[string]string{
			"AWS_ENDPOINT_URL": server.URL, "AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": "secret", "AWS_EC2_METADATA_DISABLED": "true",
		}[name]
	})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestConformance(t *testing.T) {
	t.Parallel()
	t.Run("memory", func(t *testing.T) { t.Parallel(); placetest.Run(t, new(placetest.Memory)) })
	t.Run("directory", func(t *testing.T) {
		t.Parallel()
		dir := t.TempDir()
		p, err := place.Open(dir, nil)
		if err != nil {
			t.Fatal(err)
		}
		placetest.Run(t, p)
		if left, err := os.ReadDir(filepath.Join(dir, "tmp")); err != nil || len(left) > 0 {
			t.Errorf("temporary files remain: %v, %v", left, err)
		}
	})
	t.Run("bucket", func(t *testing.T) {
		t.Parallel()
		m := new(placetest.Memory)
		placetest.Run(t, bucket(t, m, "s3://bucket", "key"))
		placetest.Run(t, bucket(t, m, "s3://bucket/a/folder/", "key"))
	})
}

func TestStaleTempFilesAreRemoved(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "tmp"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, age := range map[string]time.Duration{"killed": 48 * time.Hour, "in-progress": time.Minute} {
		at := filepath.Join(dir, "tmp", name)
		if err := errors.Join(os.WriteFile(at, []byte("x"), 0o600), os.Chtimes(at, time.Time{}, time.Now().Add(-age))); err != nil {
			t.Fatal(err)
		}
	}
	p, err := place.Open(dir, nil)
	if err == nil {
		err = p.Put(t.Context(), "a/1", []byte("one"))
	}
	left, listed := os.ReadDir(filepath.Join(dir, "tmp"))
	if err := errors.Join(err, listed); err != nil || len(left) != 1 || left[0].Name() != "in-progress" {
		t.Errorf("there are %v, %v", left, err)
	}
}

func TestInvalidLocationsAndCredentials(t *testing.T) {
	t.Parallel()
	for where, want := range map[string]string{
		filepath.Join(t.TempDir(), "unmounted"): "mount or create it",
		"ftp://host/folder":                     "neither a directory nor s3://",
	} {
		if _, err := place.Open(where, os.Getenv); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", where, err)
		}
	}
	for name, p := range map[string]place.Backend{
		"a wrong key": bucket(t, new(placetest.Memory), "s3://bucket/x", "unknown"),
		"old keys":    bucket(t, new(placetest.Memory), "s3://bucket/x", "expired"),
		"no bucket":   bucket(t, new(placetest.Memory), "s3://nowhere/x", "key"),
	} {
		_, get := p.Get(t.Context(), "x")
		_, stat := p.Stat(t.Context(), "x")
		_, list := p.List(t.Context(), "x")
		for _, err := range []error{p.Put(t.Context(), "x", []byte("x")), get, list} {
			if !errors.Is(err, place.ErrDenied) {
				t.Errorf("%s: %v", name, err)
			}
		}
		if stat == nil || name == "old keys" && !errors.Is(stat, place.ErrDenied) {
			t.Errorf("%s: Stat: %v", name, stat)
		}
	}
}

// If the directory is unmounted while it is open, nothing is written to the mount point.
func TestDirectoryIsHeld(t *testing.T) {
	t.Parallel()
	at := filepath.Join(t.TempDir(), "mount")
	if err := os.Mkdir(at, 0o700); err != nil {
		t.Fatal(err)
	}
	p, err := place.Open(at, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Rename(at, at+".gone"), os.Mkdir(at, 0o700), p.Put(t.Context(), "a/b", nil)); err != nil {
		t.Fatal(err)
	}
	if found, err := os.ReadDir(at); err != nil || len(found) > 0 {
		t.Errorf("%v was written to the mount point, %v", found, err)
	}
}

// Transient errors are retried until the timeout. Permanent errors are returned at once.
func TestRetries(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		err  error
		away time.Duration
		want string
		took time.Duration // at most
	}{
		"down for a minute": {errors.New("no answer"), time.Minute, "", 2 * time.Minute},
		"down permanently":  {errors.New("no answer"), time.Hour, "still fails after 10m0s of retries: no answer", 10 * time.Minute},
		"full":              {place.ErrFull, time.Minute, "no space left", 0},
		"denied":            {place.ErrDenied, time.Minute, "denied", 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				m := &placetest.Memory{On: func(string, string, func()) error {
					if time.Since(began) < test.away {
						return test.err
					}
					return nil
				}}
				err := place.Patient(m, 10*time.Minute, slog.New(slog.DiscardHandler)).Put(context.Background(), "x", nil)
				if took := time.Since(began); (err == nil) != (test.want == "") || err != nil && !strings.Contains(err.Error(), test.want) || took > test.took {
					t.Errorf("after %v: %v", took, err)
				}
			})
		})
	}
}

// Get rejects an oversized file or a FIFO at once, and Patient does not retry it.
func TestUnreadableFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	huge := filepath.Join(dir, "huge")
	p, err := place.Open(dir, nil)
	if err := errors.Join(err, os.WriteFile(huge, nil, 0o600), os.Truncate(huge, 300<<20), syscall.Mkfifo(filepath.Join(dir, "fifo"), 0o600)); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		for _, name := range []string{"huge", "fifo"} {
			_, err := place.Patient(p, time.Second, slog.New(slog.DiscardHandler)).Get(t.Context(), name)
			if !errors.Is(err, place.ErrUnreadable) || time.Since(start) > 0 {
				t.Errorf("Get(%s) = %v after %v; want ErrUnreadable without a retry", name, err, time.Since(start))
			}
		}
	})
}

func TestRootCreatesFoldersForTheOwner(t *testing.T) {
	t.Parallel()
	testneed.Root(t)
	const owner = 1234
	dir := t.TempDir()
	p, err := place.Open(dir, nil)
	if err := errors.Join(err, os.Mkdir(filepath.Join(dir, "tmp"), 0o700), os.Chown(filepath.Join(dir, "tmp"), owner, owner)); err != nil {
		t.Fatal(err)
	}
	if err := p.Put(t.Context(), "pins/a", nil); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(filepath.Join(dir, "pins")); err != nil || info.Sys().(*syscall.Stat_t).Uid != owner {
		t.Errorf("pins/: %+v, %v; want owner %d", info, err, owner)
	}
}
