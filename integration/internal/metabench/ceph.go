package main

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"time"
)

const (
	cephPool = "rbd"
	// cloneFormat selects the clones whose snapshot need not be protected first, which saves Ceph a step.
	cloneFormat = "2"
	// python is the interpreter for which Debian installs python3-rbd.
	python = "/usr/bin/python3"
	// cleanupTimeout is the time in which librbd.py can remove the images of an interrupted run.
	cleanupTimeout = time.Minute
)

//go:embed librbd.py
var librbdProgram string

// librbd is Ceph in a lifecycle. It is the inspector, and the control that calls the library. The calls run in one
// process, which stays connected to the cluster.
type librbd struct {
	process  *exec.Cmd
	requests io.WriteCloser
	replies  *json.Decoder
}

// connectCeph fails unless the pool has as many replicas as localsnap's. The caller must call close.
func connectCeph(ctx context.Context, conf string) (*librbd, error) {
	process := exec.CommandContext(ctx, python, "-c", librbdProgram, conf, cephPool, cloneFormat, snapshotName, volumePrefix)
	requests, err := process.StdinPipe()
	if err != nil {
		return nil, err
	}
	replies, err := process.StdoutPipe()
	if err != nil {
		return nil, err
	}
	process.Stderr, process.Cancel, process.WaitDelay = os.Stderr, requests.Close, cleanupTimeout
	if err := process.Start(); err != nil {
		return nil, err
	}

	l := &librbd{process: process, requests: requests, replies: json.NewDecoder(replies)}
	var count int
	if err := l.call(ctx, &count, "replicas"); err != nil {
		return nil, errors.Join(err, l.close())
	}
	if count != replicas {
		return nil, errors.Join(fmt.Errorf("the pool %s has %d replicas: give it %d", cephPool, count, replicas), l.close())
	}
	return l, nil
}

// close ends the process, which first removes any images that the lifecycles have left.
func (l *librbd) close() error {
	l.requests.Close()
	return l.process.Wait()
}

// call runs a function of librbd.py, and decodes its value into result unless that is nil.
func (l *librbd) call(ctx context.Context, result any, function string, args ...any) error {
	stop := context.AfterFunc(ctx, func() { l.process.Process.Signal(os.Interrupt) })
	defer stop()

	if err := json.NewEncoder(l.requests).Encode(append([]any{function}, args...)); err != nil {
		return fmt.Errorf("call librbd's %s: %w", function, err)
	}
	if err := l.replies.Decode(&result); err != nil {
		return fmt.Errorf("librbd's %s has failed: %w", function, err)
	}
	return nil
}

func (l *librbd) create(ctx context.Context, volume string, size uint64) error {
	return l.call(ctx, nil, "create", volume, size)
}

func (l *librbd) snapshot(ctx context.Context, volume string) error {
	return l.call(ctx, nil, "snapshot", volume)
}

func (l *librbd) clone(ctx context.Context, volume, clone string) error {
	return l.call(ctx, nil, "clone", volume, clone)
}

func (l *librbd) flatten(ctx context.Context, clone string) error {
	return l.call(ctx, nil, "flatten", clone)
}

func (l *librbd) rollback(ctx context.Context, volume string) error {
	return l.call(ctx, nil, "rollback", volume)
}

func (l *librbd) delete(ctx context.Context, volume string) error {
	return l.call(ctx, nil, "delete", volume)
}

func (l *librbd) describe(ctx context.Context, volume string) (d description, err error) {
	err = l.call(ctx, &d, "describe", volume)
	return d, err
}

func (l *librbd) write(ctx context.Context, volume, file string) error {
	return l.call(ctx, nil, "write", volume, file)
}

func (l *librbd) checksum(ctx context.Context, volume string, length uint64) (sum uint32, err error) {
	err = l.call(ctx, &sum, "checksum", volume, length)
	return sum, err
}

func (l *librbd) deleteSnapshots(ctx context.Context, volume string) error {
	return l.call(ctx, nil, "delete_snapshots", volume)
}

// rbdCommands is the control that starts the program rbd for each operation.
type rbdCommands struct{ conf string }

func (c rbdCommands) run(ctx context.Context, args ...string) error {
	common := []string{"--conf=" + c.conf, "--rbd-default-pool=" + cephPool, "--rbd-default-clone-format=" + cloneFormat}
	return execute(exec.CommandContext(ctx, "rbd", append(common, args...)...))
}

func (c rbdCommands) create(ctx context.Context, volume string, size uint64) error {
	return c.run(ctx, "create", volume, fmt.Sprintf("--size=%dB", size))
}

func (c rbdCommands) snapshot(ctx context.Context, volume string) error {
	return c.run(ctx, "snap", "create", snapshotOf(volume), "--no-progress")
}

func (c rbdCommands) clone(ctx context.Context, volume, clone string) error {
	return c.run(ctx, "clone", snapshotOf(volume), clone)
}

func (c rbdCommands) flatten(ctx context.Context, clone string) error {
	return c.run(ctx, "flatten", clone, "--no-progress")
}

func (c rbdCommands) rollback(ctx context.Context, volume string) error {
	return c.run(ctx, "snap", "rollback", snapshotOf(volume), "--no-progress")
}

func (c rbdCommands) delete(ctx context.Context, volume string) error {
	return c.run(ctx, "rm", volume, "--no-progress")
}
