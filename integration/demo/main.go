// Command demo starts a temporary cluster and takes a volume through its life cycle: write,
// snapshot, clone, flatten, crash and verify. It removes its data on exit.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/localsnap/localsnap/integration"
)

func main() {
	binary := flag.String("binary", "bin/localsnap", "path of the localsnap binary")
	from := flag.String("tree", "", "`directory` to copy into the volume (default: Go's source tree)")
	flag.Parse()
	if err := tell(*binary, *from); err != nil {
		fmt.Fprintln(os.Stderr, "demo:", err)
		os.Exit(1)
	}
}

func tell(binary, from string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	binary, err := filepath.Abs(binary)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "localsnap-demo-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if from == "" {
		from = integration.GoSource(ctx)
	}
	story := integration.Story{Binary: binary, Dir: dir, Tree: from, Out: os.Stdout}
	return story.Tell(ctx)
}
