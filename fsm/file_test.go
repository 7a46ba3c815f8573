package fsm

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/mutants"
	"github.com/localsnap/localsnap/integration/testkit/damagetest"
)

// openSaved returns a state of the newest format, whose file already has the volume /saved.
func openSaved(t *testing.T) *FSM {
	f, err := Open(filepath.Join(t.TempDir(), "state"))
	must(err)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/saved", Size: gib})
	must(f.Close())
	return openAt(t, f.path)
}

func openAt(t *testing.T, path string) *FSM {
	t.Helper()
	f, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

func flipSaved(f *FSM) { must(damagetest.Flip(damagetest.InMemory(f.path), []byte("\x06/saved"), 16)) }

func TestDiskCannotChangeOpenState(t *testing.T) {
	t.Parallel()
	f := openSaved(t)
	must(os.Truncate(f.path, 0))
	volume(t, f, "/saved")

	must(f.Close())
	volume(t, openAt(t, f.path), "/saved")
}

// A crash leaves the last sealed copy, even if it interrupts Close.
func TestCrashLeavesSealedCopy(t *testing.T) {
	t.Parallel()
	f := openSaved(t)
	saved := f.Applied()
	do(t, f, CreateDir{User: "ann", Path: "/later"})
	must(os.WriteFile(f.path+".tmp", make([]byte, 1<<20), 0o600))

	for range 2 {
		restarted := openAt(t, f.path)
		if restarted.Applied() != saved {
			t.Errorf("the file is at entry %d, want %d", restarted.Applied(), saved)
		}
		must(restarted.Close())
	}
}

func TestCorruptStateIsNotCopied(t *testing.T) {
	t.Parallel()
	f := openSaved(t)
	intact, err := os.ReadFile(f.path)
	must(err)
	flipSaved(f)
	sealed := sealUnverified(t, f)

	for name, err := range map[string]error{
		"Backup":      f.Backup(io.Discard),
		"CheckBackup": CheckBackup(bytes.NewReader(sealed), nil),
		"Restore":     open(t).Restore(bytes.NewReader(sealed), nil),
		"Verify":      Verify(bytes.NewReader(sealed)),
	} {
		if !errors.Is(err, chunk.ErrDamaged) {
			t.Errorf("%s returns %v", name, err)
		}
	}

	must(f.Close())
	left, _ := os.ReadFile(f.path)
	if _, err := Open(f.path); !errors.Is(err, ErrUnsealed) || !bytes.HasPrefix(left, intact) {
		t.Errorf("the file must keep its content and need a rebuild; Open returns %v", err)
	}
}

func TestRebuildReplacesFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "state")
	must(os.WriteFile(path, []byte("corrupt"), 0o600))
	f, err := Rebuild(path, func(f *FSM) error {
		_, err := apply(t, f, CreateVolume{User: "ann", Path: "/replayed", Size: gib})
		return err
	})
	must(err)
	defer f.Close()

	volume(t, openAt(t, path), "/replayed") // as after a crash
}

func TestFailedDigestStopsTheState(t *testing.T) {
	t.Parallel()
	f := openSaved(t)
	flipSaved(f)
	must(f.startDigest())
	f.taking.Lock() // waits for the digest
	defer f.taking.Unlock()

	viewed := f.View(func(*State) error { return nil })
	applied := f.Apply([]LogEntry{{Index: f.Applied() + 1, Data: Encode(LimitRebuild{}, Format)}})[0].Err
	if !errors.Is(viewed, chunk.ErrDamaged) || !errors.Is(applied, chunk.ErrDamaged) {
		t.Errorf("View returns %v, and Apply %v", viewed, applied)
	}
}

func TestFileMutants(t *testing.T) {
	const copied = "TestCorruptStateIsNotCopied"
	mutants.Hunt{}.Catch(t, []mutants.Mutant{
		{Name: "corrupt state is sealed", By: copied, File: "seal.go", Old: "db.verify(ctx, s)", New: "error(nil)"},
		{Name: "corrupt copy is opened", By: copied, File: "database.go", Old: "\t\t(&State{tx: tx}).verify()", New: ""},
		{Name: "suspect file is reused", By: copied, File: "file.go", Old: "err = breakSeal(f.path)", New: ""},
		{Name: "failed digest is ignored", By: "TestFailedDigestStopsTheState", File: "digest.go", Old: "f.failed.Store(&err)", New: ""},
	})
}
