package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// An open directory would keep the repository's disk from being unmounted.
func TestCommandsCloseTheirRepository(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	expect := func(code int, args ...string) {
		t.Helper()
		var out strings.Builder
		if got := execute(t.Context(), append([]string{"backup"}, args...), &out, &out); got != code {
			t.Errorf("%q: exit code %d, want %d: %s", args, got, code, &out)
		}

		descriptors, _ := filepath.Glob("/proc/self/fd/*") // the pattern is valid
		for _, descriptor := range descriptors {
			if file, _ := os.Readlink(descriptor); file == dir {
				t.Fatalf("%q has left the repository open", args)
			}
		}
	}

	expect(1, "list", dir) // it has no repository yet

	created, err := repository{}.open(t.Context(), dir, new(encryption), nil)
	if err != nil {
		t.Fatal(err)
	}
	created.Close()

	expect(0, "list", dir)
	expect(0, "verify", dir)
	expect(0, "upgrade", dir)
	expect(1, "delete", dir, "/missing@latest")
}
