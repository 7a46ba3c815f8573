package local

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestListenAt(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "s")
	l, err := ListenAt(path)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := ListenAt(path); err == nil || !strings.Contains(err.Error(), "is in use") {
		t.Errorf("socket in use: %v", err)
	}
	l.(*net.UnixListener).SetUnlinkOnClose(false) // as a killed process leaves it
	l.Close()
	l, err = ListenAt(path)
	if err != nil {
		t.Fatalf("left-over socket: %v", err)
	}
	l.Close()

	if err := os.WriteFile(path, []byte("precious"), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := ListenAt(path); err == nil {
		t.Error("a file was taken for a socket")
	}
	if text, err := os.ReadFile(path); string(text) != "precious" {
		t.Errorf("the file is lost: %q, %v", text, err)
	}
	if _, err := ListenAt("/tmp/" + strings.Repeat("x", MaxPath)); err == nil || !strings.Contains(err.Error(), "shorter") {
		t.Errorf("long path: %v", err)
	}
}
