// Package source extracts the files of an earlier commit, for tests of upgrades.
package source

import (
	"context"
	"fmt"
	"os/exec"
)

// Extract writes the files of a commit or tag to dir. It reads the repository that contains the working directory.
func Extract(ctx context.Context, commit, dir string) error {
	const script = `git -C "$(git rev-parse --show-toplevel)" archive "$0" | tar -x -C "$1"`
	extract := exec.CommandContext(ctx, "bash", "-o", "pipefail", "-c", script, commit, dir)
	if out, err := extract.CombinedOutput(); err != nil {
		return fmt.Errorf("get %s: %w\n%s", commit, err, out)
	}
	return nil
}
