// Package disktool runs the system programs that inspect or change a disk.
package disktool

import (
	"context"
	"os"
	"os/exec"

	"github.com/localsnap/localsnap/internal/program"
)

// Command prepares a system program, in a working directory that keeps no file system busy.
func Command(ctx context.Context, name string, args ...string) (*exec.Cmd, error) {
	cmd, err := program.Command(ctx, name, args...)
	if err != nil {
		return nil, err
	}
	cmd.Dir = "/"
	return cmd, nil
}

// Run runs a system program and returns its standard output. An error includes all its output.
//
// A program that changes a disk inherits lock, the locked directory of the disk's record. If it
// outlives this process, the next process waits for it to exit.
func Run(ctx context.Context, lock *os.File, name string, args ...string) (string, error) {
	cmd, err := Command(ctx, name, args...)
	if err != nil {
		return "", err
	}
	return Output(cmd, lock)
}

// Output is run for a prepared command.
func Output(cmd *exec.Cmd, lock *os.File) (string, error) {
	if lock != nil {
		cmd.ExtraFiles = []*os.File{lock}
	}
	return program.Output(cmd)
}
