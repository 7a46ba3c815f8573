package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// floor measures the raw cost of three replicas on one disk: fio writes synchronously to three
// preallocated files at once. It is the upper bound for any system that stores three replicas
// on that disk.
type floor struct{ files string }

const copies = 3

func newFloor(ctx context.Context, dir, image string) (*floor, error) {
	f := &floor{filepath.Join(dir, "floor")}
	for i := range copies {
		file := fmt.Sprint(f.files, i)
		if out, err := exec.CommandContext(ctx, "dd", "if="+image, "of="+file, "bs=1M", "conv=fsync").CombinedOutput(); err != nil {
			return nil, fmt.Errorf("create %s: %w\n%s", file, err, out)
		}
	}
	return f, nil
}

func (f *floor) open(context.Context, string) ([]string, error) {
	return []string{"--ioengine=libaio", "--direct=1", "--sync=dsync", "--numjobs=3",
		"--filename_format=" + f.files + "$jobnum"}, nil
}

// cpu returns zero, because no server process is involved.
func (*floor) cpu() (time.Duration, error) { return 0, nil }

func (f *floor) stop() {
	for i := range copies {
		os.Remove(fmt.Sprint(f.files, i))
	}
}
