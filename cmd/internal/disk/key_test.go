package disk

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestFindKey(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	write := func(name, key string, mode os.FileMode) {
		t.Helper()
		file := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte(key), mode), os.Chmod(file, mode)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := FindKey(dir, "/team/db"); !errors.Is(err, ErrNoKey) || !strings.Contains(err.Error(), "team/db.key") {
		t.Errorf("without keys: %v", err)
	}
	write("default.key", "default", 0o600)
	write("team.key", "team", 0o600)
	write("team/db.key", "db\x00\n", 0o400)
	write("public.key", "public", 0o644)
	write("empty.key", "", 0o600)
	write("huge.key", strings.Repeat("k", maxKey+1), 0o600)
	if err := os.Symlink("unmounted/key", filepath.Join(dir, "link.key")); err != nil {
		t.Fatal(err)
	}
	for volume, want := range map[string]string{
		"/team/db": "db\x00\n", "/team/db@monday": "db\x00\n", "/team/a/b": "team", "/other": "default", "/../team/x": "team",
		"/team/" + strings.Repeat("n", 255): "team", "/team.key/x": "default",
		"/public": "", "/empty": "", "/huge": "", "/link": "", // an unusable key is never replaced by another
	} {
		if got, err := FindKey(dir, volume); got != want || (err != nil) != (want == "") {
			t.Errorf("%.40s: got %q, %v; want %q", volume, got, err, want)
		}
	}
}
