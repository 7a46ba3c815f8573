package job

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/localsnap/localsnap/internal/program"
)

// sudo drops the environment, and other users can read a command line. So a subcommand begins as this executable with
// only subcommandFlag. It reads its arguments and variables from its standard input, and then executes itself with those.
const subcommandFlag = "--job-subcommand"

// HolderCommand is the command of localsnap that runs a [Holder].
const HolderCommand = "job-disk"

// inheritedVariables are all that a subcommand gets from the job's environment, as under sudo. After a job, CI agents
// kill each process that has the job's variables, and a killed holder could not remove its disk.
var inheritedVariables = []string{"PATH", "HOME", "TMPDIR", "XDG_CONFIG_HOME"}

var errNoSudo = errors.New("a disk needs root, and sudo -n has failed: run the job as root, allow sudo without a password, or use --socket")

// Main runs this process as a subcommand or a reaper if it was started as one, and then does not return.
func Main() {
	if len(os.Args) < 2 {
		return
	}

	switch os.Args[1] {
	case subcommandFlag:
		fmt.Fprintln(os.Stderr, "localsnap: start the job's subcommand:", becomeSubcommand())
		os.Exit(int(Failed))
	case reaperFlag:
		os.Exit(int(reap(os.Args[2:])))
	}
}

// A Subcommand is a command of localsnap that runs on behalf of this process.
type Subcommand struct {
	Args []string
	Env  []string // NAME=VALUE, in addition to inheritedVariables
}

// callerVariable tells a subcommand that its input ends when its caller is canceled or killed.
const callerVariable = "LOCALSNAP_HAS_CALLER"

// FollowCaller returns a context that also ends with the caller, if [Subcommand.RunAsRoot] has started this process.
// Signals cannot do that, because the subcommand has another user and another process group.
func FollowCaller(ctx context.Context) context.Context {
	if os.Getenv(callerVariable) == "" {
		return ctx
	}

	ctx, cancel := context.WithCancelCause(ctx)
	go func() { // ends with the process
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel(errAborted)
	}()
	return ctx
}

// RunAsRoot runs the subcommand through sudo, and waits for it even if ctx ends. Its failure is a [Status].
func (s Subcommand) RunAsRoot(ctx context.Context, stdout, stderr io.Writer) error {
	s.Env = append(s.Env, callerVariable+"=true")
	cmd, input, err := s.command(true)
	if err != nil {
		return err
	}
	cmd.Stdout, cmd.Stderr = stdout, stderr
	if err := s.start(cmd, input); err != nil {
		return err
	}

	defer context.AfterFunc(ctx, func() { input.Close() })()
	err = cmd.Wait()
	if exit, failed := errors.AsType[*exec.ExitError](err); failed {
		return statusOf(exit.Sys().(syscall.WaitStatus))
	}
	return err
}

// command prepares the subcommand. It gets its own process group, so that it survives the end of the job's group.
func (s Subcommand) command(asRoot bool) (cmd *exec.Cmd, input io.WriteCloser, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}

	cmd = exec.Command(self, subcommandFlag)
	if asRoot && os.Geteuid() != 0 {
		cmd = exec.Command("sudo", "-n", self, subcommandFlag)
	}

	cmd.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return !slices.Contains(inheritedVariables, name)
	})
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.ExtraFiles = program.OnlyFiles()
	input, err = cmd.StdinPipe()
	return cmd, input, err
}

func usesSudo(cmd *exec.Cmd) bool { return filepath.Base(cmd.Path) == "sudo" }

func (s Subcommand) start(cmd *exec.Cmd, input io.Writer) error {
	err := cmd.Start()
	if err != nil && usesSudo(cmd) {
		return fmt.Errorf("%w (%w)", errNoSudo, err)
	}
	if err != nil {
		return err
	}

	_ = json.NewEncoder(input).Encode(s) // the exit status shows whether the subcommand has died
	return nil
}

// becomeSubcommand returns only if it fails.
func becomeSubcommand() error {
	line, err := readLine(os.Stdin)
	if err != nil {
		return err
	}
	var s Subcommand
	if err := json.Unmarshal(line, &s); err != nil {
		return err
	}

	for _, variable := range s.Env {
		name, value, _ := strings.Cut(variable, "=")
		if err := os.Setenv(name, value); err != nil {
			return err
		}
	}

	// In a scope of its own, the subcommand can still clean up after systemd has killed the job's unit.
	self, err := os.Executable()
	if err != nil {
		return err
	}
	args := program.InScope("localsnap job", append([]string{self}, s.Args...)...)
	path, err := program.Find(args[0])
	if err != nil {
		return err
	}
	return syscall.Exec(path, args, os.Environ())
}

// readLine reads no further than the end of a line, because the rest belongs to the next program.
func readLine(from io.Reader) (line []byte, err error) {
	for next := make([]byte, 1); ; line = append(line, next[0]) {
		if _, err := io.ReadFull(from, next); err != nil || next[0] == '\n' {
			return line, err
		}
	}
}
