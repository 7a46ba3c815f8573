package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
)

// qcow2 is a cloner whose volumes are files. A clone has a backing file, and a snapshot is internal.
type qcow2 struct {
	dir    string
	size   int       // MiB
	server *exec.Cmd // the qemu-nbd of the exported volume, if any
}

// serverTimeout bounds the start of qemu-nbd.
const serverTimeout = time.Minute

func (q *qcow2) file(volume string) string { return filepath.Join(q.dir, volume+".qcow2") }

func (q *qcow2) create(ctx context.Context, volume string) error {
	return q.change(ctx, "create", "-f", "qcow2", q.file(volume), fmt.Sprint(q.size, "M"))
}

func (q *qcow2) snapshotVolume(ctx context.Context, volume, name string) error {
	return q.change(ctx, "snapshot", "-c", name, q.file(volume))
}

func (q *qcow2) cloneVolume(ctx context.Context, source, clone string) error {
	return q.change(ctx, "create", "-f", "qcow2", "-F", "qcow2", "-b", q.file(source), q.file(clone))
}

func (q *qcow2) flatten(ctx context.Context, clone string) error {
	return q.change(ctx, "rebase", "-b", "", q.file(clone))
}

// change runs qemu-img. It first stops the server, which locks its files.
func (q *qcow2) change(ctx context.Context, args ...string) error {
	if err := q.unexport(); err != nil {
		return err
	}
	return execute(ctx, "qemu-img", args...)
}

func (q *qcow2) export(ctx context.Context, volume string) (string, error) {
	if err := q.unexport(); err != nil {
		return "", err
	}

	socket := filepath.Join(q.dir, "qcow2.sock")
	server := exec.CommandContext(ctx, "qemu-nbd", "--persistent", "--cache=none", "--aio=native", "--socket="+socket, q.file(volume))
	server.Stderr = os.Stderr
	if err := server.Start(); err != nil {
		return "", err
	}
	q.server = server

	starting, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	uri := socketURI(socket, "")
	err := sleep.Until(starting, 5*time.Millisecond, func() (bool, error) {
		responds := execute(starting, "nbdinfo", "--size", uri) == nil
		return responds, nil
	})
	if err != nil {
		return "", fmt.Errorf("start qemu-nbd: %w", err)
	}
	return uri, nil
}

// unexport stops the server, if one is running.
func (q *qcow2) unexport() error {
	server := q.server
	if server == nil {
		return nil
	}

	q.server = nil
	err := server.Process.Signal(syscall.SIGTERM)
	return errors.Join(err, server.Wait())
}
