package main

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// command is a management operation with a latency goal.
type command struct {
	name string
	goal time.Duration
	// run executes the operation several times and returns each duration.
	run func(context.Context, *localsnap) ([]time.Duration, error)
}

func commands() []command {
	return []command{
		{"snapshot under small writes", 10 * time.Millisecond, snapshotUnderLoad},
		{"snapshot of 1 TiB", 10 * time.Millisecond, onHuge(func(ctx context.Context, l *localsnap, volume, name string) error {
			return l.snapshotVolume(ctx, volume, name)
		})},
		{"clone of 1 TiB", 10 * time.Millisecond, onHuge(func(ctx context.Context, l *localsnap, volume, name string) error {
			_, err := l.api.Clone(ctx, client.CloneRequest{User: user, File: volume, Name: "first", Destination: "/" + name})
			return err
		})},
		{"rollback of 1 TiB", 20 * time.Millisecond, onHuge(func(ctx context.Context, l *localsnap, volume, name string) error {
			_, err := l.api.Recover(ctx, client.RecoverRequest{User: user, File: volume, Name: "first"})
			return err
		})},
		{"flatten of a full clone", 5 * time.Second, flattenFull},
	}
}

const hugeGiB = 1024

// onHuge times do on a 1 TiB volume that has a snapshot named "first".
func onHuge(do func(ctx context.Context, l *localsnap, volume, name string) error) func(context.Context, *localsnap) ([]time.Duration, error) {
	return func(ctx context.Context, l *localsnap) ([]time.Duration, error) {
		l.hugeVolumes++
		volume := "/huge-" + strconv.Itoa(l.hugeVolumes)
		if err := l.api.CreateFile(ctx, client.CreateFileRequest{User: user, File: volume, Size: hugeGiB}); err != nil {
			return nil, err
		}
		if err := l.snapshotVolume(ctx, volume, "first"); err != nil {
			return nil, err
		}
		var took []time.Duration
		for i := range 20 {
			began := time.Now()
			if err := do(ctx, l, volume, fmt.Sprintf("of-huge-%d-%d", l.hugeVolumes, i)); err != nil {
				return nil, err
			}
			took = append(took, time.Since(began))
		}
		return took, nil
	}
}

func snapshotUnderLoad(ctx context.Context, l *localsnap) ([]time.Duration, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		_, err := runFio(ctx, l, append(l.options(baseVolume), "--rw=randwrite", "--bs=4k", "--iodepth=8", fmt.Sprintf("--size=%dm", l.size), "--time_based", "--runtime=3600"))
		ended <- err
	}()
	var took []time.Duration
	for range 100 {
		select {
		case err := <-ended:
			return nil, fmt.Errorf("the writer exited: %w", err)
		case <-time.After(50 * time.Millisecond):
		}
		began := time.Now()
		if _, err := l.snapshot(ctx); err != nil {
			return nil, err
		}
		took = append(took, time.Since(began))
	}
	cancel()
	<-ended
	return took, nil
}

func flattenFull(ctx context.Context, l *localsnap) ([]time.Duration, error) {
	var took []time.Duration
	for range 3 {
		clone, err := l.clone(ctx)
		if err != nil {
			return nil, err
		}
		began := time.Now()
		if err := l.flatten(ctx, clone); err != nil {
			return nil, err
		}
		took = append(took, time.Since(began))
	}
	return took, nil
}
