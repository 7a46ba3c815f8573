package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestCheck(t *testing.T) {
	t.Chdir(t.TempDir())
	write(t, "go.mod", "module example.com/m\ngo 1.24")
	write(t, "api/client/client.go", "package client; const Limit = 1; func Open() {}")
	write(t, "api/volumeio/volumeio.go", "package volumeio; type Volume struct{ Size int64 }")
	write(t, "fsm/fsm.go", "package fsm; func Open() {}")
	if err := record("release.api"); err != nil {
		t.Fatal(err)
	}

	write(t, "api/client/client.go", "package client; const Limit = 1; func Open() {}; func Added() {}")
	write(t, "fsm/fsm.go", "package fsm")
	if err := check("release.api"); err != nil {
		t.Errorf("compatible changes: %v", err)
	}

	write(t, "api/client/client.go", "package client; const Limit = 2")
	write(t, "api/volumeio/volumeio.go", "package volumeio; type Volume struct{}")
	err := check("release.api")
	for _, want := range []string{"Open: removed", "Limit: value changed", "Size: removed"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestCheckPortable(t *testing.T) {
	tier.Full(t)
	t.Chdir(t.TempDir())
	write(t, "go.mod", "module example.com/m\ngo 1.24")
	write(t, "api/volumeio/volumeio.go", `package volumeio; import _ "example.com/m/lock"`)
	write(t, "lock/lock.go", "package lock; func Lock() { flock() }")
	write(t, "lock/flock.go", "//go:build unix\npackage lock; func flock() {}")
	if err := checkPortable(); err == nil || !strings.Contains(err.Error(), "for windows") {
		t.Errorf("a dependency that needs Unix: %v", err)
	}

	write(t, "lock/flock_windows.go", "package lock; func flock() {}")
	if err := checkPortable(); err != nil {
		t.Error(err)
	}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}
