package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// floor measures the raw cost of the replicas on one disk: fio writes synchronously to as many
// preallocated files at once. It is the upper bound for any system that stores them on that disk.
// A model drive stores only one replica.
type floor struct {
	uncounted
	dir      string
	replicas int
	models   modelDrives
}

func (b *bench) newFloor(ctx context.Context, s setup) (target, error) {
	f := &floor{dir: filepath.Join(b.dir, "floor"), replicas: s.replicas(), models: b.newModelDrives(s)}
	if s.medium != "" {
		f.replicas = 1
	}
	if err := os.Mkdir(f.dir, 0o700); err != nil {
		return nil, err
	}
	if err := f.models.mount(ctx, f.dir); err != nil {
		return f, err
	}
	return f, fill(ctx, b.size, f.options())
}

func (f *floor) options() []string {
	return append(f.models.options(), "--ioengine=libaio", "--direct=1", "--sync=dsync", fmt.Sprint("--numjobs=", f.replicas),
		"--filename_format="+filepath.Join(f.dir, "$jobnum"))
}

// supports omits the logs on model drives, where fio's fsync would add a commit of the file's time stamp.
func (f *floor) supports(j job) bool {
	slowSync := len(f.models.mounted) > 0 && strings.HasPrefix(j.options, log)
	return j.writes() && !j.partial && j.volume == nil && !slowSync
}

func (f *floor) open(context.Context, job) ([]string, error) { return f.options(), nil }

func (f *floor) modelDrives() *modelDrives { return &f.models }

func (f *floor) stop() {
	f.models.close()
	os.RemoveAll(f.dir)
}
