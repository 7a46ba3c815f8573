package identity

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestRevokedSpellings(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		text, serials string
		malformed     int
	}{
		{"serial=0A1B2C\n", "a1b2c", 0},
		{"        Serial Number:\n            0a:1b:2c\n", "a1b2c", 0},
		{"        Serial Number: 4096 (0x1000)\n", "1000", 0},
		{"    Serial Number: 0A1B2C\n", "a1b2c", 0},
		{"0xA1B2C # ann\r\n", "a1b2c", 0},
		{"# lost\ra1\rb2\r", "a1 b2", 0},
		{"serial=\na1 b2\nsubject=CN=ann\nc3", "c3", 3},
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, revokedFile), []byte(c.text), 0o644); err != nil {
			t.Fatal(err)
		}
		revoked, malformed := readRevoked(dir)
		if got := strings.Join(slices.Sorted(maps.Keys(revoked)), " "); got != c.serials || len(malformed) != c.malformed {
			t.Errorf("%q revokes %q with errors %v; want %q with %d", c.text, got, malformed, c.serials, c.malformed)
		}
	}
}
