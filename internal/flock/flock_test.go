package flock

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestCloseUnlocksInheritedFile(t *testing.T) {
	dir := t.TempDir()
	open := func() *os.File {
		f, err := os.Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		return f
	}
	first, second := open(), open()
	if err := Try(first); err != nil {
		t.Fatal(err)
	}
	if err := Try(second); !errors.Is(err, unix.EWOULDBLOCK) {
		t.Fatalf("the second lock: %v", err)
	}
	inherited, err := unix.Dup(int(first.Fd())) // as by a fork
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(inherited)
	if err := errors.Join(Close(first), Try(second)); err != nil {
		t.Error(err)
	}
}
