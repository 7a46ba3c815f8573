package nemesis

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration"
)

// run runs a tool with the given standard input. On failure, the error includes its output.
func run(ctx context.Context, input, tool string, args ...string) (string, error) {
	path, err := integration.LookPath(tool)
	if err != nil {
		return "", err
	}
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return string(out), fmt.Errorf("%s %s: %w\n%s", tool, strings.Join(args, " "), err, out)
	}
	return string(out), nil
}

// toolLimit is a generous timeout for network and mount changes.
const toolLimit = 30 * time.Second

// tool runs a command that changes the network or mounts. It also works after the test's
// context is canceled.
func tool(input, name string, args ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), toolLimit)
	defer cancel()
	_, err := run(ctx, input, name, args...)
	return err
}

func ip(args ...string) error { return tool("", "ip", args...) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
