package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/fsm"
)

// On a terminal, volume delete --now destroys clones in /RecycleBin only after a yes or with --force.
// The test replaces os.Stdin, so it must not run in parallel.
func TestPermanentDeletionAsksOnTerminal(t *testing.T) {
	var deleted atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("Action") == "DeleteFile" {
			deleted.Store(true)
		}
		if r.FormValue("Action") == "Children" {
			fmt.Fprint(w, `{"Code":"0","Message":"Exec success.","Deleted":[{"File":"/RecycleBin/c-4"}]}`)
			return
		}
		fmt.Fprintf(w, `{"Code":"0","Message":"Exec success.","Format":%d,"FileInfos":[{"File":"/v","ID":"3-1"}]}`, fsm.Format)
	}))
	defer server.Close()
	defer func(stdin *os.File) { os.Stdin = stdin }(os.Stdin)
	for _, c := range []struct {
		flag, typed string
		code        int
	}{
		{"--force=false", "y\n", 0},
		{"--force=false", "Yes\n", 0},
		{"--force=false", "\n", exitFailed},
		{"--force=false", "no\n", exitFailed},
		{"--force=false", "\x04", exitFailed}, // Ctrl-D
		{"--force", "no\n", 0},
	} {
		deleted.Store(false)
		user, terminal := openTerminal(t)
		os.Stdin = terminal
		fmt.Fprint(user, c.typed)
		args := []string{"volume", "delete", "/v", "--now", c.flag, "--user", "ann", "--servers", server.Listener.Addr().String()}
		code := execute(t.Context(), args, io.Discard, terminal)
		terminal.Close()
		screen, _ := io.ReadAll(user) // ends with EIO
		asked := strings.Contains(string(screen), "[y/N]")
		if code != c.code || deleted.Load() != (c.code == 0) || asked == (c.flag == "--force") || !strings.Contains(string(screen), "/RecycleBin/c-4") {
			t.Errorf("%s, typed %q: exit code %d, want %d; deleted: %t; screen:\n%s", c.flag, c.typed, code, c.code, deleted.Load(), screen)
		}
	}
}

func TestConfirmEndsOnInterrupt(t *testing.T) {
	t.Parallel()
	in, typed := io.Pipe()
	defer typed.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := confirm(ctx, in, io.Discard, "Delete?"); !errors.Is(err, errDeclined) {
		t.Errorf("got %v, want %v", err, errDeclined)
	}
}

// openTerminal returns both ends of a new pseudo-terminal.
func openTerminal(t *testing.T) (user, terminal *os.File) {
	t.Helper()
	user, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { user.Close() })
	n, err := unix.IoctlGetUint32(int(user.Fd()), unix.TIOCGPTN)
	if err := errors.Join(err, unix.IoctlSetPointerInt(int(user.Fd()), unix.TIOCSPTLCK, 0)); err != nil {
		t.Fatal(err)
	}
	if terminal, err = os.OpenFile(fmt.Sprint("/dev/pts/", n), os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
		t.Fatal(err)
	}
	return user, terminal
}
