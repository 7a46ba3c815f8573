package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// The real apidiff writes the release, so this test also notices a change of its file format.
func TestCheck(t *testing.T) {
	tool, err := exec.Command("go", "tool", "-n", "apidiff").Output()
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(t.TempDir())
	write(t, "go.mod", "module example.com/m\ngo 1.24")
	write(t, "fsm/fsm.go", "package fsm; const Format, Limit = 1, 1; func Open() {}")
	write(t, "internal/hidden.go", "package internal; func Hidden() {}")
	record := exec.Command(strings.TrimSpace(string(tool)), "-m", "-w", "release.api", "example.com/m")
	if out, err := record.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	releases := []string{"release.api"}

	write(t, "fsm/fsm.go", "package fsm; const Format, Limit = 2, 1; func Open() {}; func Added() {}")
	write(t, "internal/hidden.go", "package internal")
	if err := check(releases); err != nil {
		t.Errorf("compatible changes: %v", err)
	}

	write(t, "fsm/fsm.go", "package fsm; const Format, Limit = 2, 2")
	err = check(releases)
	for _, want := range []string{"Open: removed", "Limit: value changed"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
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
