package login

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// Until a new login has worked, the old one stays whole. So does it if the process dies before that.
func TestSaveReplacesAtomically(t *testing.T) {
	path := filepath.Join(t.TempDir(), "localsnap", "login")
	want := func(token string) {
		t.Helper()
		saved, err := Load(path)
		text, _ := os.ReadFile(saved.TokenFile)
		info, _ := os.Stat(saved.TokenFile)
		if err != nil || string(text) != token+"\n" || info.Mode().Perm() != 0o600 {
			t.Fatalf("the token is %q (%v), want %q with mode 600", text, err, token)
		}
	}
	save := func(token string, try func(Saved) error) error {
		return Save(client.Invitation{Servers: []string{"127.0.0.1:5555"}, Token: token}, path, try)
	}
	if err := save("first", func(Saved) error { return nil }); err != nil {
		t.Fatal(err)
	}
	if save("revoked", func(Saved) error { return errors.New("refused") }) == nil {
		t.Error("a login that does not work was saved")
	}
	if err := save("second", func(Saved) error { want("first"); return nil }); err != nil {
		t.Fatal(err)
	}
	want("second")
	if left, _ := os.ReadDir(filepath.Dir(path)); len(left) != 2 {
		t.Errorf("old tokens remain: %v", left)
	}
}
