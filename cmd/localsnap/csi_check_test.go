package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCheckRegistry(t *testing.T) {
	t.Parallel()
	registry := filepath.Join(t.TempDir(), "plugins_registry")
	if err := os.Mkdir(registry, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := checkRegistry(registry); err == nil || !strings.Contains(err.Error(), "kubeletDirectory") {
		t.Errorf("without a kubelet: %v, want an error that names the value", err)
	}
	if err := os.Mkdir(filepath.Join(registry, "../pods"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := checkRegistry(registry + "/"); err != nil {
		t.Error(err)
	}
}
