package role

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// If one drive is too full for its conversion, a node starts no role and converts no other drive.
func TestNodeChecksAllDrivesBeforeConversion(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	n := newNode(t, "m1", 2)
	n.Bootstrap = true
	var progress atomic.Int64
	for _, c := range n.Chunkservers {
		c.Store.Progress = func() { progress.Add(1) }
		out, err := exec.Command("sh", "-c", `mkdir "$0" && tar -xzf ../../chunkserver/store/testdata/aged-27a315d.tar.gz -C "$0"`, c.Dir).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	full := n.Chunkservers[1]
	full.Store.ReserveBytes = 1 << 60
	err := n.Run(ctx)
	if !errors.As(err, new(*store.SpaceError)) || !strings.Contains(err.Error(), full.Dir) || progress.Load() == 0 {
		t.Fatalf("Run = %v, after %d signs of progress", err, progress.Load())
	}
	if _, err := os.Stat(n.Server.Dir); err == nil {
		t.Error("the metadata server has started")
	}
	for _, c := range n.Chunkservers {
		if format, err := os.ReadFile(filepath.Join(c.Dir, "format")); err != nil || format[8] != 6 {
			t.Errorf("%s was converted: %v", c.Dir, err)
		}
	}
}
