package job

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// TestMain also plays the processes of a job. Only the holder's disks and its cluster are fakes.
func TestMain(m *testing.M) {
	Main()
	fill(0, 0)
	if len(os.Args) > 1 && os.Args[1] == "run" {
		exitWith(playRun(Saving(os.Args[2]), os.Args[3:]))
	}
	if len(os.Args) > 1 && os.Args[1] == HolderCommand {
		exitWith(playHolder())
	}
	if len(os.Args) > 1 && os.Args[1] == "detach" {
		exitWith(playDetach())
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
		Holder: Subcommand{Args: []string{HolderCommand}, Env: []string{"STATE=" + dir, "FAILING=" + os.Getenv("FAULT")}},
		Stderr: os.Stderr,
		Warn:   func(text string) { fmt.Fprintln(os.Stderr, "warning:", text) },
	}
	inheritedVariables = append(inheritedVariables, "GOCOVERDIR", "GORACE", "MUTATE_ACTIVE", "MUTATE_TRACE")
	if grace, err := time.ParseDuration(os.Getenv("GRACE")); err == nil {
		saveGracePeriod = grace
	}

	if len(command) == 0 {
		_, err := j.Leave(context.Background())
		return err
	}
	err := j.Run(context.Background(), command, append(os.Environ(), fmt.Sprint("RUN=", os.Getpid())))
	j.DieIfInterrupted(err)
	return err
}

// playHolder is the holder. It prints its last step.
func playHolder() error {
	dir := os.Getenv("STATE")
	keepStateIn(dir)
	if err := os.WriteFile(dir+"/holder", fmt.Append(nil, os.Getpid()), 0o600); err != nil {
		return err
	}

	w := &fakeWorld{faults: faults{os.Getenv("FAILING"): errInjected}}
	w.beforeSave = func(ctx context.Context) {
		if run, err := os.ReadFile(dir + "/interrupt"); err == nil {
			_ = exec.Command("sh", "-c", "kill -INT "+string(run)).Run() // otherwise the test times out
			<-ctx.Done()
		}
	}
	if os.Getenv("FAILING") == "disk" {
		w.diskFailure = errInjected
	}
	if os.Getenv("FAILING") == "cancel" { // while the job waits for its disk
		w.faults["Attach"] = errHangs
		w.beforeAttach = func() { _ = syscall.Kill(os.Getppid(), syscall.SIGTERM) } // otherwise the test times out
	}

	err := w.holder(Spec{}).Run(os.Stdin, os.Stdout)
	fmt.Fprintln(os.Stderr, "purpose:", w.requests["BeginDraft"].Get("Purpose"))
	steps := strings.Fields(strings.NewReplacer("Disconnect", "", "RenewReservation", "", "ListFile", "").Replace(w.story()))
	fmt.Fprintln(os.Stderr, "last step:", steps[len(steps)-1])
	return err
}

// playDetach is a save under sudo, which lasts until its caller is canceled.
func playDetach() error {
	select {
	case <-FollowCaller(context.Background()).Done():
		return Status(7)
	case <-time.After(time.Minute):
		return nil
	}
}

func fakeSudo(t *testing.T, dir string) {
	t.Helper()
	tier.Full(t)
	must(t, os.WriteFile(dir+"/sudo", []byte("#!/bin/sh\nshift; exec \"$@\"\n"), 0o700))
}

// runJob runs the processes of a job until all have closed their output. fault names a step of the holder that fails.
func runJob(t *testing.T, dir string, saving Saving, fault string, command ...string) (Status, string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	self, err := os.Executable()
	must(t, err)
	fakeSudo(t, dir)

	var output bytes.Buffer
	cmd := exec.CommandContext(ctx, self, append([]string{"run", string(saving)}, command...)...)
	cmd.Env = append(os.Environ(), "DIR="+dir, "GORACE=atexit_sleep_ms=0", "FAULT="+fault, "PATH="+dir+":"+os.Getenv("PATH"))
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = dir, &output, &output, 30*time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	must(t, cmd.Start())
	_ = cmd.Wait() // the status has the result
	fmt.Fprintln(&output, cmd.ProcessState)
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
		"save":                    {Save, "", shell("test -d mount"), 0, "Save"},
		"private copy":            {Discard, "", shell("true"), 0, "Detach"},
		"background":              {Save, "", nil, 0, "Mount"},
		"failed background":       {Save, "Mount", nil, Failed, "Detach"},
		"failed command":          {Save, "", shell("exit 3"), 3, "Detach"},
		"killed command":          {Save, "", shell("kill -KILL $$"), 137, "Detach"},
		"missing command":         {Save, "", []string{"no-such-command"}, notFound, "Detach"},
		"directory":               {Save, "", []string{"/"}, notRunnable, "Detach"},
		"no disk":                 {Save, "Mount", shell("exit 3"), Failed, "Detach"},
		"failed save":             {Save, "Save", shell("true"), Failed, "Detach"},
		"failed try":              {TrySave, "Save", shell("true"), 0, "Detach"},
		"failed discard":          {Save, "Detach", shell("exit 3"), 3, "Detach"},
		"failed disk":             {Save, "disk", shell("true"), Failed, "DiscardIfFailed"},
		"failed cache":            {TrySave, "disk", shell("true"), Failed, "DiscardIfFailed"},
		"failed copy":             {Discard, "disk", shell("true"), Failed, "DiscardIfFailed"},
		"failed disk and command": {TrySave, "disk", shell("exit 3"), 3, "DiscardIfFailed"},
		"daemon":                  {Save, "", shell(daemon), 0, "Save"},
		"signal":                  {Save, "", shell(daemon + "trap 'exit 7' USR1; kill -USR1 $RUN; wait"), 7, "Detach"},
		"killed run":              {Save, "", shell(daemon + "kill -KILL $RUN; wait"), 137, "Detach"},
		"killed holder":           {Save, "", shell(daemon + "kill -KILL $(cat holder); wait"), Failed, "RemoveOrphans"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			status, output := runJob(t, dir, c.saving, c.fault, c.command...)
			if status != c.status || !strings.Contains(output, "last step: "+c.lastStep+"\n") {
				t.Errorf("status %d, want %d after %s:\n%s", status, c.status, c.lastStep, output)
			}
			if holders := strings.Count(output, "last step: "); holders != 1 {
				t.Errorf("%d holders have ended by themselves:\n%s", holders, output)
			}

			text, _ := os.ReadFile(filepath.Join(dir, "daemon"))
			if pid, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil {
				polltest.Await(t, "the daemon to end", func() bool { return syscall.Kill(pid, 0) != nil })
			}
		})
	}
}

// checkJob runs a script as a job, whose output must have some parts.
func checkJob(t *testing.T, saving Saving, script string, want Status, parts ...string) {
	t.Helper()
	status, output := runJob(t, t.TempDir(), saving, "", shell(script)...)
	if status != want {
		t.Errorf("%s: status %d, want %d:\n%s", script, status, want, output)
	}
	for _, part := range parts {
		checkText(t, script, output, part)
	}
}

// deliverSignals keeps jobs from inheriting the signals that a shell ignores for its background commands.
func deliverSignals(t *testing.T) {
	caught := make(chan os.Signal, 1)
	signal.Notify(caught, syscall.SIGHUP, syscall.SIGINT)
	t.Cleanup(func() { signal.Stop(caught) })
}

func TestCanceledJobIsNotSaved(t *testing.T) {
	deliverSignals(t)
	for _, name := range []string{"HUP", "INT", "QUIT", "TERM"} {
		for _, target := range []string{"$RUN", "0"} { // 0 is the process group
			script := fmt.Sprintf("sleep 600 & trap 'exit 0' %s; kill -%[1]s %s; wait", name, target)
			checkJob(t, Save, script, Failed, "SIG"+name+" has canceled", "last step: Detach")
			checkJob(t, TrySave, script, 0, "warning: /cache was not saved", "last step: Detach")
		}
	}
	checkJob(t, Save, "sleep 600 & trap 'exit 0' USR2; kill -USR2 $RUN; wait", 0, "last step: Save")
}

// A signal to the process group can end the command while the signal is still on its way through this process.
func TestSignalJustBeforeTheVerdictCancels(t *testing.T) {
	if _, _, err := syscall.AllThreadsSyscall(syscall.SYS_GETPID, 0, 0, 0); err == syscall.ENOTSUP {
		t.Skip("with cgo, a small window remains")
	}

	for range 500 {
		j := new(Job)
		stop := j.catchSignals()
		must(t, syscall.Kill(os.Getpid(), syscall.SIGTERM))
		if v, _ := j.judge(ending{orderly: true}, Draft); v != discardDisk {
			<-j.signals // it would kill this process after stop
			t.Errorf("the verdict is to %s", v)
		}

		stop()
		if t.Failed() {
			return
		}
	}
}

// daemonWith returns a script that leaves a process behind, which runs onTerm at SIGTERM.
func daemonWith(onTerm string) string {
	return `mkfifo ready; (trap '` + onTerm + `' TERM; echo >ready; while :; do sleep 0.1; done) & read line <ready`
}

func TestSaveWaitsForADaemon(t *testing.T) {
	t.Parallel()
	checkJob(t, Save, daemonWith("sleep 6; echo flushed; exit"), 0, "waiting up to 2m0s for process", `("sh")`, "flushed\npurpose", "last step: Save")
}

func TestChildrenOfADaemonAreAskedToEnd(t *testing.T) {
	t.Setenv("GRACE", "20s")
	const child = `trap 'exit' TERM; echo >ready; while :; do sleep 0.1; done`
	checkJob(t, Save, `mkfifo ready; (trap : TERM; (`+child+`); true) & read line <ready`, 0, "last step: Save")
}

func TestJobIsCanceledBeforeItHasADisk(t *testing.T) {
	for _, saving := range []Saving{Save, TrySave} {
		status, output := runJob(t, t.TempDir(), saving, "cancel", "echo", "started")
		if status != 143 || strings.Contains(output, "started") || !strings.Contains(output, "last step: DeleteReservation") {
			t.Errorf("%s: status %d:\n%s", saving, status, output)
		}
	}
}

func TestDraftNamesItsJob(t *testing.T) {
	t.Setenv("GITHUB_RUN_ID", "")
	t.Setenv("CI_JOB_URL", "https://ci.example/7")
	checkJob(t, Save, "true", 0, "purpose: localsnap run https://ci.example/7\n")
}

func TestFailedJobDoesNotWaitForADaemon(t *testing.T) {
	t.Parallel()
	checkJob(t, Save, daemonWith("")+"; exit 3", 3, "killing process", "last step: Detach")
}

func TestPrivateCopyDoesNotWaitForADaemon(t *testing.T) {
	t.Parallel()
	checkJob(t, Discard, daemonWith(""), 0, "killing process", "last step: Detach")
}

func TestKilledDaemonPreventsTheSave(t *testing.T) {
	t.Setenv("GRACE", "300ms")
	checkJob(t, Save, daemonWith(""), Failed, "killing process", "had to be killed", "last step: Detach")
	checkJob(t, TrySave, daemonWith(""), 0, "had to be killed", "last step: Detach")
}

func TestSignalToTheGroupArrivesOnce(t *testing.T) {
	// run passes signals on in order, so USR2 follows a second USR1.
	const script = `trap 'n=$((n+1))' USR1; trap 'exit $n' USR2; kill -USR1 0; kill -USR2 $RUN; while :; do sleep 0.05; done`
	checkJob(t, Discard, script, 1)
}

func TestInterruptedJobDiesFromTheSignal(t *testing.T) {
	deliverSignals(t)
	checkJob(t, Save, "kill -INT 0; sleep 600", 130, "last step: Detach", "signal: interrupt")
	checkJob(t, TrySave, daemonWith("sleep 1; kill -INT $RUN; sleep 2; exit"), 130, "last step: Detach", "signal: interrupt")
	checkJob(t, TrySave, "echo $RUN >interrupt", 130, "last step: Detach", "signal: interrupt") // during the save
	checkJob(t, Save, "exit 130", 130, "exit status 130")
}

func TestScriptNeedsNoInterpreterLine(t *testing.T) {
	tier.Full(t)
	dir := t.TempDir()
	must(t, os.WriteFile(dir+"/script", []byte("exit $1\n"), 0o700))
	if status, output := runJob(t, dir, Discard, "", "./script", "9"); status != 9 {
		t.Errorf("status %d:\n%s", status, output)
	}
}

func TestHolderLacksTheVariablesOfTheJob(t *testing.T) {
	t.Setenv("RUNNER_TRACKING_ID", "7")
	checkJob(t, Discard, `test "$RUNNER_TRACKING_ID" && grep -c RUNNER_TRACKING_ID /proc/$(cat holder)/environ`, 1, "0\n")
}

// A runner waits until each process has closed the pipes of its step.
func TestHolderLacksTheDescriptorsOfTheJob(t *testing.T) {
	self, err := os.Executable()
	must(t, err)
	checkJob(t, Discard, fmt.Sprintf(`mkdir inner; DIR=$DIR/inner %q run save sh -c 'ls -l /proc/$(cat inner/holder)/fd/ /proc/$$/fd/ | grep -c /inherited' 9>inherited`, self), 0, "1\n")
}

func TestCancellationReachesASubcommand(t *testing.T) {
	dir := t.TempDir()
	fakeSudo(t, dir)
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	if err := (Subcommand{Args: []string{"detach"}}).RunAsRoot(ctx, t.Output(), t.Output()); err != Status(7) {
		t.Errorf("the subcommand has ended with %v", err)
	}
}

func TestKilledJobSparesTheHolderOfANestedJob(t *testing.T) {
	self, err := os.Executable()
	must(t, err)
	nested := fmt.Sprintf(`mkdir inner; DIR=$DIR/inner %q run save sh -c "kill -KILL $RUN; sleep 600"`, self)

	_, output := runJob(t, t.TempDir(), Save, "", shell(nested)...)
	if strings.Count(output, "last step: Detach") != 2 {
		t.Errorf("a holder has not removed its disk:\n%s", output)
	}
}

func TestJobBeginsInItsMountPoint(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Symlink(".", dir+"/mount"))
	_, output := runJob(t, dir, Save, "")
	checkText(t, "the output", output, "the disk covers the working directory")
}

func TestAbortedJobDoesNotWaitForADaemon(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"TERM", "KILL"} {
		script := daemonWith("echo asked") + "; trap 'exit 0' TERM; kill -" + name + " $RUN; wait"
		_, output := runJob(t, t.TempDir(), Save, "", shell(script)...)

		gotGrace := strings.Contains(output, "asked")
		if strings.Contains(output, "waiting up to") || gotGrace != (name == "TERM") {
			t.Errorf("after SIG%s:\n%s", name, output)
		}
	}
}
