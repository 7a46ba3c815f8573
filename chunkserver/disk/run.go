package disk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// systemPath lists the directories that are searched after PATH, which has no sbin under cron.
var systemPath = []string{"/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"}

// lookPath finds a program in PATH or systemPath.
func lookPath(program string) (string, error) {
	path, err := exec.LookPath(program)
	if err == nil {
		return path, nil
	}
	for _, dir := range systemPath {
		if path, err := exec.LookPath(dir + "/" + program); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("%s is not installed: %w", program, exec.ErrNotFound)
}

// command prepares a system program. It extends PATH, because mount and nbdfuse start other programs.
func command(ctx context.Context, program string, args ...string) (*exec.Cmd, error) {
	path, err := lookPath(program)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Dir = "/"
	search := strings.TrimPrefix(os.Getenv("PATH")+":"+strings.Join(systemPath, ":"), ":")
	cmd.Env = append(os.Environ(), "PATH="+search)
	return cmd, nil
}

// run runs a system program and returns its standard output. An error includes all its output.
//
// A program that changes a disk inherits lock, the locked directory of the disk's record. If it
// outlives this process, the next process waits for it to exit.
func run(ctx context.Context, lock *os.File, program string, args ...string) (string, error) {
	cmd, err := command(ctx, program, args...)
	if err != nil {
		return "", err
	}
	return output(cmd, lock)
}

// output is run for a prepared command.
func output(cmd *exec.Cmd, lock *os.File) (string, error) {
	if lock != nil {
		cmd.ExtraFiles = []*os.File{lock}
	}
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s: %w: %s", filepath.Base(cmd.Path), err, strings.TrimSpace(stdout.String()+stderr.String()))
	}
	return strings.TrimSpace(stdout.String()), nil
}

// exitedWith reports whether err is that of a program that exited with code.
func exitedWith(err error, code int) bool {
	exit, ok := errors.AsType[*exec.ExitError](err)
	return ok && exit.ExitCode() == code
}
