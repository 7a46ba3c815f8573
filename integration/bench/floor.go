package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
)

// floor measures the raw cost of the replicas on one disk: fio writes synchronously to as many
// preallocated files at once. It is the upper bound for any system that stores them on that disk.
type floor struct {
	uncounted
	dir      string
	replicas int
}

func newFloor(ctx context.Context, parent string, replicas, size int) (target, error) {
	f := &floor{dir: filepath.Join(parent, "floor"), replicas: replicas}
	if err := os.Mkdir(f.dir, 0o700); err != nil {
		return nil, err
	}
	return f, fill(ctx, size, f.options())
}

func (f *floor) options() []string {
	return []string{"--ioengine=libaio", "--direct=1", "--sync=dsync", fmt.Sprint("--numjobs=", f.replicas),
		"--filename_format=" + filepath.Join(f.dir, "$jobnum")}
}

func (*floor) supports(j job) bool { return j.writes() && !j.partial && j.volume == nil }

func (f *floor) open(context.Context, job) ([]string, error) { return f.options(), nil }

func (f *floor) stop() { os.RemoveAll(f.dir) }
