package main

import (
	"context"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// A disk that is attached while the watcher is exiting keeps it running.
func TestWatchedWhileAttached(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		attached := make([]disk.Disk, 1)
		time.AfterFunc(time.Hour, func() { attached = nil })
		watches := 0
		err := whileAttached(t.Context(), func() ([]disk.Disk, error) { return attached, nil }, func(ctx context.Context) error {
			watches++
			<-ctx.Done()
			if watches == 1 {
				attached = make([]disk.Disk, 1)
				time.AfterFunc(time.Hour, func() { attached = nil })
			}
			return nil
		})
		if err != nil || watches != 2 {
			t.Errorf("disks were watched %d times, %v", watches, err)
		}
	})
}

func TestWatchdogIsFedOnlyWhileDisksAreWatched(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	manager, err := net.ListenPacket("unixgram", path)
	if err != nil {
		t.Fatal(err)
	}
	defer manager.Close()
	t.Setenv("NOTIFY_SOCKET", path)
	t.Setenv("WATCHDOG_USEC", "4000")
	ctx, cancel := context.WithCancel(t.Context())
	answers := []bool{false, true, false}
	feedWatchdog(ctx, func() (watched bool, err error) {
		if len(answers) == 0 {
			cancel()
			return false, nil
		}
		watched, answers = answers[0], answers[1:]
		return watched, nil
	})
	if _, err := daemon.SdNotify(false, "end"); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{daemon.SdNotifyWatchdog, "end"} {
		got := make([]byte, 64)
		n, _, err := manager.ReadFrom(got)
		if err != nil || string(got[:n]) != want {
			t.Fatalf("the service manager received %q, %v; want %q", got[:n], err, want)
		}
	}
}

// Without --gateway, the commands for a second trial cluster find the gateway of the first.
func TestGatewayOfAnotherCluster(t *testing.T) {
	testneed.Root(t)
	testneed.Programs(t, "nbdfuse")
	first, second := startDev(t), startDev(t)
	t.Setenv("LOCALSNAP_SERVERS", second.Present()[0].String())
	t.Setenv("LOCALSNAP_DISKS", t.TempDir())
	localsnap(t, 0, "volume", "create", "/db", "1G")

	_, text := localsnap(t, exitFailed, "attach", "/db", "--fuse", "--gateway", first.Socket)
	if !strings.Contains(text, "belongs to another cluster") {
		t.Errorf("attach: %s", text)
	}
	localsnap(t, 0, "volume", "delete", "/db") // no reservation is left
}
