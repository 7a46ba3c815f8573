package job

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/internal/poll/polltest"
)

// TestMain also plays the processes of a job. Only the holder's disks and its cluster are fakes.
func TestMain(m *testing.M) {
	Main()
	if len(os.Args) > 1 && os.Args[1] == "run" {
		exitWith(playRun(Saving(os.Args[2]), os.Args[3:]))
	}
	if len(os.Args) > 1 && os.Args[1] == "holder" {
		exitWith(playHolder())
	}

	dir, err := os.MkdirTemp("", "job")
	if err != nil {
		exitWith(err)
	}
	defer os.RemoveAll(dir)
	keepStateIn(dir)
	m.Run()
}

func keepStateIn(dir string) { intents, marks = intentDir(dir+"/intents"), dir+"/marks" }

func exitWith(err error) {
	status, isStatus := errors.AsType[Status](err)
	if err != nil && !isStatus {
		fmt.Fprintln(os.Stderr, err)
		status = Failed
	}
	os.Exit(int(status))
}

// playRun is localsnap run. Its command finds the test's directory in $DIR, and the ID of this process in $RUN.
func playRun(saving Saving, command []string) error {
	dir := os.Getenv("DIR")
	j := Job{
		Spec:   Spec{Volume: "/cache", Mount: dir + "/mount", Patience: time.Minute, Saving: saving},
		Holder: Subcommand{Args: []string{"holder"}, Env: []string{"STATE=" + dir, "FAILING=" + os.Getenv("FAULT")}},
		Stderr: os.Stderr,
	}
	if len(command) == 0 {
		_, err := j.Leave()
		return err
	}
	return j.Run(command, append(os.Environ(), fmt.Sprint("RUN=", os.Getpid())))
}

// playHolder is the holder. It prints its last step.
func playHolder() error {
	dir := os.Getenv("STATE")
	keepStateIn(dir)
	if err := os.WriteFile(dir+"/holder", fmt.Append(nil, os.Getpid()), 0o600); err != nil {
		return err
	}

	w := &fakeWorld{faults: faults{os.Getenv("FAILING"): errInjected}}
	err := w.holder(Spec{}).Run(os.Stdin, os.Stdout)
	steps := strings.Fields(strings.NewReplacer("Disconnect", "", "RenewReservation", "").Replace(w.story()))
	fmt.Fprintln(os.Stderr, "last step:", steps[len(steps)-1])
	return err
}

// runJob runs the processes of a job until all have closed their output. fault names a step of the holder that fails.
func runJob(t *testing.T, dir string, saving Saving, fault string, command ...string) (Status, string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	self, err := os.Executable()
	must(t, err)
	must(t, os.WriteFile(dir+"/sudo", []byte("#!/bin/sh\nshift; exec \"$@\"\n"), 0o700))

	var output bytes.Buffer
	cmd := exec.CommandContext(ctx, self, append([]string{"run", string(saving)}, command...)...)
	cmd.Env = append(os.Environ(), "DIR="+dir, "FAULT="+fault, "PATH="+dir+":"+os.Getenv("PATH"))
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = dir, &output, &output, 30*time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	must(t, cmd.Start())
	_ = cmd.Wait() // the status has the result
	return statusOf(cmd.ProcessState.Sys().(syscall.WaitStatus)), output.String()
}

func shell(script string) []string { return []string{"sh", "-c", script} }

func TestProcessesOfAJob(t *testing.T) {
	// daemon leaves a process behind, which the job must end.
	const daemon = "setsid sleep 600 >/dev/null 2>&1 & echo $! >daemon; "
	for name, c := range map[string]struct {
		saving   Saving
		fault    string
		command  []string
		status   Status
		lastStep string
	}{
		"save":              {Save, "", shell("test -d mount"), 0, "Save"},
		"private copy":      {Discard, "", shell("true"), 0, "Detach"},
		"background":        {Save, "", nil, 0, "Mount"},
		"failed background": {Save, "Mount", nil, Failed, "Detach"},
		"failed command":    {Save, "", shell("exit 3"), 3, "Detach"},
		"killed command":    {Save, "", shell("kill -KILL $$"), 137, "Detach"},
		"missing command":   {Save, "", []string{"no-such-command"}, notFound, "Detach"},
		"directory":         {Save, "", []string{"/"}, notRunnable, "Detach"},
		"no disk":           {Save, "Mount", shell("exit 3"), Failed, "Detach"},
		"failed save":       {Save, "Save", shell("true"), Failed, "Detach"},
		"failed try":        {TrySave, "Save", shell("true"), 0, "Detach"},
		"failed discard":    {Save, "Detach", shell("exit 3"), 3, "Detach"},
		"daemon":            {Save, "", shell(daemon), 0, "Save"},
		"signal":            {Save, "", shell(daemon + "trap 'exit 7' USR1; kill -USR1 $RUN; wait"), 7, "Detach"},
		"killed run":        {Save, "", shell(daemon + "kill -KILL $RUN; wait"), 137, "Detach"},
		"killed holder":     {Save, "", shell(daemon + "kill -KILL $(cat holder); wait"), Failed, "RemoveOrphans"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			status, output := runJob(t, dir, c.saving, c.fault, c.command...)
			if status != c.status || !strings.Contains(output, "last step: "+c.lastStep+"\n") {
				t.Errorf("status %d, want %d after %s:\n%s", status, c.status, c.lastStep, output)
			}

			text, _ := os.ReadFile(filepath.Join(dir, "daemon"))
			if pid, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil {
				polltest.Await(t, "the daemon to end", func() bool { return syscall.Kill(pid, 0) != nil })
			}
		})
	}
}
