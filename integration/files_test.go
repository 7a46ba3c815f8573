package integration

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// localsnap dev stays within RLIMIT_NOFILE however many chunks it stores.
func TestFewOpenFiles(t *testing.T) {
	needTools(t)
	t.Parallel()
	dir := t.TempDir()
	limited := filepath.Join(dir, "limited")
	script := fmt.Sprintf("#!/bin/sh\nulimit -n 400\nexec %s \"$@\"\n", binary)
	if err := os.WriteFile(limited, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	beginAllSmall(t, dir)
	c, err := Start(t.Context(), limited, dir)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Kill()
	if err := c.Client().CreateFile(t.Context(), client.CreateFileRequest{User: "ann", File: "/v", Size: 4}); err != nil {
		t.Fatal(err)
	}
	// Write one block in each of 256 chunks.
	out, err := exec.CommandContext(t.Context(), "fio", "--name=wide", "--ioengine=nbd", "--uri="+c.URI("/v"),
		"--rw=write:16380k", "--bs=4k", "--iodepth=8", "--size=4g", "--io_size=1m", "--verify=crc32c", "--verify_state_save=0").CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s\n%s", err, out, Tail(c.log))
	}
}
