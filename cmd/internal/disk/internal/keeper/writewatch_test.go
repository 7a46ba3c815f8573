package keeper

import (
	"errors"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// writableMount is a mount point that each user can open.
const writableMount = "/dev/shm"

func watching(t *testing.T, dir string) *writeWatch {
	t.Helper()
	w := new(writeWatch)
	if err := w.open(Task{MountPoint: func() (string, error) { return dir, nil }}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.close)
	return w
}

func TestOnlyTheFirstSyncCanSucceed(t *testing.T) {
	w := watching(t, writableMount)
	if err := w.open(Task{MountPoint: func() (string, error) { return writableMount, nil }}); !errors.Is(err, errMountGone) {
		t.Errorf("a second mount: %v", err)
	}
	if err := w.sync(); err != nil {
		t.Fatal(err)
	}
	if err := w.sync(); !errors.Is(err, errMountGone) {
		t.Errorf("the second sync: %v", err)
	}
}

func TestSyncReportsAFailedWrite(t *testing.T) {
	// syncfs fails for such a descriptor, but all other checks of the mount pass.
	root, err := os.OpenFile(writableMount, unix.O_PATH, 0)
	if err != nil {
		t.Fatal(err)
	}

	w := writeWatch{root: root}
	if err := w.sync(); err == nil || !strings.Contains(err.Error(), "a write has failed") {
		t.Errorf("the error is %v", err)
	}
}

func TestSyncNeedsTheMount(t *testing.T) {
	if err := watching(t, t.TempDir()).sync(); !errors.Is(err, errMountGone) {
		t.Errorf("a plain directory: %v", err)
	}

	closed := watching(t, writableMount)
	closed.close()
	if err := closed.sync(); !errors.Is(err, errMountGone) {
		t.Errorf("a closed mount: %v", err)
	}
}

func TestFailedDiskIsDisconnected(t *testing.T) {
	w, failure, disconnected := watching(t, writableMount), errors.New("no device"), false
	w.watch(t.Context(), Task{
		Patience:   DraftMargin,
		Transport:  func() (string, error) { return "", failure },
		Disconnect: func(error) error { disconnected = true; return nil },
	}, nil)

	if err := w.sync(); !errors.Is(err, failure) || !disconnected {
		t.Errorf("the error is %v; disconnected: %v", err, disconnected)
	}
}
