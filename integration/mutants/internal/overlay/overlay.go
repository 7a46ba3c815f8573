// Package overlay compiles tests against changed source files, without writing to the checkout.
package overlay

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
)

// Build compiles the tests of a package into dir, with sources in place of their files.
func Build(ctx context.Context, pkg, dir string, sources map[string]string) (binary string, err error) {
	replaced := make(map[string]string)
	for i, file := range slices.Sorted(maps.Keys(sources)) {
		original, err := filepath.Abs(file)
		if err != nil {
			return "", err
		}
		replaced[original] = filepath.Join(dir, fmt.Sprintf("%d-%s", i, filepath.Base(file)))
		if err := os.WriteFile(replaced[original], []byte(sources[file]), 0o600); err != nil {
			return "", err
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replaced})
	if err != nil {
		return "", err
	}
	overlayFile, binary := filepath.Join(dir, "overlay.json"), filepath.Join(dir, "mutant.test")
	if err := os.WriteFile(overlayFile, overlay, 0o600); err != nil {
		return "", err
	}
	out, err := exec.CommandContext(ctx, "go", "test", "-c", "-overlay", overlayFile, "-vet=off", "-ldflags=-s -w", "-o", binary, pkg).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("compile: %w\n%s", err, bytes.TrimSpace(out))
	}
	return binary, nil
}
