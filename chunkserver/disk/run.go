package disk

import (
	"context"
	"os"
	"os/exec"

	"github.com/localsnap/localsnap/internal/program"
)

// command prepares a system program, in a working directory that keeps no file system busy.
func command(ctx context.Context, name string, args ...string) (*exec.Cmd, error) {
	cmd, err := program.Command(ctx, name, args...)
	if err != nil {
		return nil, err
	}
	cmd.Dir = "/"
	return cmd, nil
}

// run runs a system program and returns its standard output. An error includes all its output.
//
// A program that changes a disk inherits lock, the locked directory of the disk's record. If it
// outlives this process, the next process waits for it to exit.
func run(ctx context.Context, lock *os.File, name string, args ...string) (string, error) {
	cmd, err := command(ctx, name, args...)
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
	return program.Output(cmd)
}
