package integration

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The build stamps a version into the binary, which doctor uses to find outdated processes.
func TestVersion(t *testing.T) {
	tier.Full(t)
	out, err := exec.Command(binary, "--version").Output()
	if got := strings.TrimSpace(string(out)); err != nil || got != builtVersion {
		t.Errorf("version = %q, %v, want %q", got, err, builtVersion)
	}
}

func TestBar(t *testing.T) {
	var out strings.Builder
	bar := (&Story{Out: &out}).bar()
	for _, percent := range []int{0, 3, 19, 25, 39, 40, 99, 100, 100} {
		bar(percent)
	}
	var got []string
	for line := range strings.Lines(out.String()) {
		got = append(got, strings.TrimSpace(line))
	}
	want := []string{
		"[........................................]   0%",
		"[##########..............................]  25%",
		"[################........................]  40%",
		"[#######################################.]  99%",
		"[########################################] 100%",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("bars (-want +got):\n%s", diff)
	}
}

func TestBrief(t *testing.T) {
	for d, want := range map[time.Duration]string{
		1234567 * time.Nanosecond:   "1.2ms",
		1234567 * time.Microsecond:  "1.23s",
		61234567 * time.Microsecond: "1m1.23s",
	} {
		if got := brief(d); got != want {
			t.Errorf("brief(%d) = %s, want %s", d, got, want)
		}
	}
}

func TestWait(t *testing.T) {
	broken := errors.New("broken")
	left := 3
	soon := func() (bool, error) { left--; return left == 0, nil }
	if err := wait(t.Context(), "soon", soon); err != nil || left != 0 {
		t.Errorf("soon: %v with %d polls left", err, left)
	}
	if err := wait(t.Context(), "an error", func() (bool, error) { return false, broken }); !errors.Is(err, broken) {
		t.Errorf("wait with a failing poll = %v, want that error", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	err := wait(ctx, "a miracle", func() (bool, error) { return false, nil })
	if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "a miracle") {
		t.Errorf("never: %v", err)
	}
}

func TestRunErrorIncludesOutput(t *testing.T) {
	tier.Full(t)
	if out, err := run(t.Context(), t.TempDir(), "sh", "-c", "pwd"); err != nil || !strings.HasPrefix(out, "/") {
		t.Errorf("pwd: %q, %v", out, err)
	}
	_, err := run(t.Context(), t.TempDir(), "sh", "-c", "echo out; echo err >&2; exit 3")
	for _, want := range []string{"exit status 3", "out\n", "err\n"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v does not contain %q", err, want)
		}
	}
	if _, err := run(t.Context(), t.TempDir(), "no-such-tool"); err == nil {
		t.Error("run of a missing tool succeeded")
	}
}

// TestStartFails starts programs that are not localsnap.
func TestStartFails(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	fails := func(ctx context.Context, dir, does, want string) {
		t.Helper()
		script := filepath.Join(dir, "script")
		if err := os.WriteFile(script, []byte("#!/bin/sh\n"+does+"\n"), 0o755); err != nil {
			t.Fatal(err)
		}
		if _, err := Start(ctx, script, dir); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Start: %v, want %q in it", err, want)
		}
	}
	fails(t.Context(), t.TempDir(), "echo cannot listen; exit 1", "exit status 1\ncannot listen")

	// If the process never becomes ready, the error includes its output.
	dir := t.TempDir()
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		defer cancel()
		wait(ctx, "the process's output", func() (bool, error) { return strings.Contains(Tail(filepath.Join(dir, "dev.log")), "thinking"), nil })
	}()
	fails(ctx, dir, "echo still thinking; exec sleep 60", "still thinking")
}
