// Package program finds and runs the programs of the operating system.
package program

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// SystemPath lists the directories that are searched after PATH, which has no sbin under cron and su.
var SystemPath = []string{"/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"}

// maxOutput is the number of bytes that [Output] accepts on each stream.
const maxOutput = 16 << 20

// Find returns the path of a program in PATH or SystemPath.
func Find(name string) (string, error) {
	if path, err := exec.LookPath(name); err == nil {
		return path, nil
	}
	for _, dir := range SystemPath {
		if path, err := exec.LookPath(dir + "/" + name); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("%s is not installed: %w", name, exec.ErrNotFound)
}

// Command prepares a program. It extends PATH, because mount and nbdfuse start other programs.
func Command(ctx context.Context, name string, args ...string) (*exec.Cmd, error) {
	path, err := Find(name)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, path, args...)
	search := strings.TrimPrefix(os.Getenv("PATH")+":"+strings.Join(SystemPath, ":"), ":")
	cmd.Env = append(os.Environ(), "PATH="+search)
	return cmd, nil
}

// Run runs a program and returns its trimmed standard output. An error includes all its output.
func Run(ctx context.Context, name string, args ...string) (string, error) {
	cmd, err := Command(ctx, name, args...)
	if err != nil {
		return "", err
	}
	return Output(cmd)
}

// Systemctl runs systemctl.
func Systemctl(ctx context.Context, args ...string) error {
	if _, err := Run(ctx, "systemctl", args...); err != nil {
		return fmt.Errorf("systemctl %s failed: %w", strings.Join(args, " "), err)
	}
	return nil
}

// Output is [Run] for a prepared command.
func Output(cmd *exec.Cmd) (string, error) {
	stdout, stderr, err := Capture(cmd, maxOutput)
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", filepath.Base(cmd.Path), err, strings.TrimSpace(stdout+stderr))
	}
	return strings.TrimSpace(stdout), nil
}

// Capture runs a command and returns up to limit bytes of each stream. More output is an error.
func Capture(cmd *exec.Cmd, limit int) (stdout, stderr string, err error) {
	out, complaint := &capped{limit: limit}, &capped{limit: limit}
	cmd.Stdout, cmd.Stderr = out, complaint
	err = cmd.Run()
	return string(out.data), string(complaint.data), err
}

type capped struct {
	data  []byte
	limit int
}

func (c *capped) Write(p []byte) (int, error) {
	n := min(len(p), c.limit-len(c.data))
	c.data = append(c.data, p[:n]...)
	if n < len(p) {
		return n, errors.New("the output is too long")
	}
	return n, nil
}

// ExitedWith reports whether err is that of a program that exited with code.
func ExitedWith(err error, code int) bool {
	exit, ok := errors.AsType[*exec.ExitError](err)
	return ok && exit.ExitCode() == code
}

// NameOf returns the command name of the process that has a directory in /proc, or "" if it has exited.
func NameOf(process string) string {
	name, _ := os.ReadFile(process + "/comm")
	return strings.TrimSpace(string(name))
}
