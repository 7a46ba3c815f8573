package program

import (
	"errors"
	"os/exec"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The quick tier has no program but Go.
func TestRunGo(t *testing.T) {
	if out, err := Run(t.Context(), "go", "env", "GOOS"); out != "linux" || err != nil {
		t.Errorf("got %q, %v; want the output without its newline", out, err)
	}
	if _, err := Run(t.Context(), "go", "no-such-command"); !ExitedWith(err, 2) || !strings.Contains(err.Error(), "unknown command") {
		t.Errorf("got %v, want exit code 2 with its reason", err)
	}
}

func TestRun(t *testing.T) {
	tier.Full(t)
	t.Setenv("PATH", "")
	if out, err := Run(t.Context(), "sh", "-c", "echo text | cat"); out != "text" || err != nil {
		t.Errorf("without PATH: %q, %v", out, err)
	}
	if _, err := Run(t.Context(), "sh", "-c", "echo reason >&2; exit 3"); !ExitedWith(err, 3) || !strings.Contains(err.Error(), "reason") {
		t.Errorf("got %v, want exit code 3 with its reason", err)
	}
	if _, err := Run(t.Context(), "no-such-program"); !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("got %v, want ErrNotFound", err)
	}
}

func TestEndlessOutput(t *testing.T) {
	tier.Full(t)
	if out, _, err := Capture(exec.CommandContext(t.Context(), "yes"), 5); out != "y\ny\ny" || err == nil {
		t.Errorf("got %q, %v; want five bytes and an error", out, err)
	}
}

func TestBackgroundDropsTheEnvironment(t *testing.T) {
	tier.Full(t)
	t.Setenv("RUNNER_TRACKING_ID", "of-the-job")
	t.Setenv("LOCALSNAP_TOKEN", "of-the-job")
	t.Setenv("LOCALSNAP_CONFIG_DIR", "/config")
	cmd, err := Background("test", nil, "env")
	if err != nil {
		t.Fatal(err)
	}

	out, err := Output(cmd)
	if strings.Contains(out, "of-the-job") {
		t.Error("the program has a variable of the job")
	}
	if !strings.Contains(out, "LOCALSNAP_CONFIG_DIR=/config") {
		t.Errorf("the program lacks its settings; error: %v", err)
	}
}
