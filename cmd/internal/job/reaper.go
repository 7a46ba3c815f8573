package job

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The reaper is this executable, started with reaperFlag, the descriptor of its control socket, the time that the
// descendants of a successful command get to end, and the command. Each byte that it receives is a signal for the
// command. It sends one byte if it had to kill no process, and exits with the command's status.
//
// run cannot be the subreaper itself. It would also adopt the holder's background processes, some of which other
// disks need, and it may have inherited children from the shell that has executed it.
const reaperFlag = "--job-reaper"

const (
	// gracePeriod is how long the command's remaining descendants have between SIGTERM and SIGKILL.
	gracePeriod = 5 * time.Second
	// killTimeout limits the wait for killed processes, which may be blocked in I/O.
	killTimeout = 5 * time.Second
	killPause   = 50 * time.Millisecond
	// quietWait is how long the reaper waits for a process before it names that.
	quietWait = 2 * time.Second

	// groupWindow is the time within which a signal reaches all processes of a group.
	groupWindow = 100 * time.Millisecond
	// passWindow is the time within which run passes a signal on.
	passWindow = 2 * time.Second
	// lateSignal is the time after the command's end from which a signal does not count as the cause of that end.
	lateSignal = 500 * time.Millisecond
)

// saveGracePeriod replaces gracePeriod for a job that will save, because a database can take long to shut down.
// Tests shorten it.
var saveGracePeriod = 2 * time.Minute

// An ending says how a command and its descendants have ended.
type ending struct {
	failure error // nil or a Status
	orderly bool  // no descendant had to be killed
}

// reaperProcess is the handle on a reaper.
type reaperProcess struct {
	control *os.File
	result  chan ending
}

func startReaper(command, env []string, dir string, grace time.Duration) (*reaperProcess, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	control, theirs := os.NewFile(uintptr(pair[0]), "control"), os.NewFile(uintptr(pair[1]), "control")
	defer theirs.Close()

	// The command inherits the caller's descriptors, such as those of make's job server. ExtraFiles would replace one.
	_, err = unix.FcntlInt(theirs.Fd(), unix.F_SETFD, 0)
	cmd := exec.Command("/proc/self/exe", append([]string{reaperFlag, fmt.Sprint(theirs.Fd()), grace.String()}, command...)...)
	cmd.Args[0], cmd.Env, cmd.Dir = "localsnap", env, dir
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		control.Close()
		return nil, fmt.Errorf("start %s: %w", command[0], err)
	}

	r := &reaperProcess{control: control, result: make(chan ending, 1)}
	go func() { // ends with the reaper
		var e ending
		if cmd.Wait() != nil {
			e.failure = statusOf(cmd.ProcessState.Sys().(syscall.WaitStatus))
		}
		n, _ := control.Read(make([]byte, 1)) // fails unless the reaper has sent its byte
		e.orderly = n == 1
		r.result <- e
	}()
	return r, nil
}

func (r *reaperProcess) pass(s syscall.Signal) {
	_, _ = r.control.Write([]byte{byte(s)}) // fails if the command has just ended
}

// abort kills the command and its descendants.
func (r *reaperProcess) abort() { r.control.Close() }

// A reaper is the state of that process.
type reaper struct {
	command  *os.Process
	grace    time.Duration           // for the descendants of a command that has succeeded
	directAt map[os.Signal]time.Time // when this process got each signal that run has not passed on yet

	endedAt     time.Time // of the command
	interrupted bool      // Ctrl-C has come too late for the command to decide its effect

	direct    chan os.Signal      // the signals that this process gets itself
	passed    chan syscall.Signal // those from run; closed when run has ended
	status    chan Status         // of the command
	childless chan struct{}       // closed when no descendant is left
}

// reap is the main function of the reaper.
func reap(args []string) Status {
	if len(args) < 3 {
		return Failed
	}
	descriptor, badDescriptor := strconv.Atoi(args[0])
	grace, badGrace := time.ParseDuration(args[1])
	err := cmp.Or(badDescriptor, badGrace, unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))
	if err != nil {
		fmt.Fprintln(os.Stderr, "localsnap: run: become the reaper:", err)
		return Failed
	}
	unix.CloseOnExec(descriptor)
	control := os.NewFile(uintptr(descriptor), "control")
	_ = os.WriteFile("/proc/self/comm", []byte("job-reaper"), 0) // ps would show "exe"

	r := reaper{
		grace: grace, directAt: make(map[os.Signal]time.Time),
		direct: notify(), passed: make(chan syscall.Signal), status: make(chan Status, 1), childless: make(chan struct{}),
	}
	if r.command, err = startCommand(args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, "localsnap: run:", err)
		if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
			return notFound
		}
		return notRunnable
	}

	// These goroutines end with the process.
	go r.readControl(control)
	go r.collect()
	status := r.supervise()
	r.endedAt = time.Now()
	if r.endDescendants() {
		_, _ = control.Write([]byte{1}) // fails if run has ended
	}
	if r.interrupted {
		return killedBy(syscall.SIGINT)
	}
	return status
}

func startCommand(args []string) (*os.Process, error) {
	path, err := exec.LookPath(args[0])
	if err != nil && !errors.Is(err, exec.ErrDot) { // a shell accepts a relative directory in PATH
		return nil, err
	}

	streams := &os.ProcAttr{Files: []*os.File{os.Stdin, os.Stdout, os.Stderr}}
	process, err := os.StartProcess(path, args, streams)
	if errors.Is(err, syscall.ENOEXEC) { // as for execvp(3), this is a script without "#!"
		return os.StartProcess("/bin/sh", append([]string{"sh", "--", path}, args[1:]...), streams)
	}
	return process, err
}

func (r *reaper) readControl(control *os.File) {
	defer close(r.passed)
	for s := make([]byte, 1); ; r.passed <- syscall.Signal(s[0]) {
		if _, err := control.Read(s); err != nil {
			return
		}
	}
}

// collect waits for the command, and for each orphan that this process adopts.
func (r *reaper) collect() {
	defer close(r.childless)
	for command := r.command.Pid; ; {
		var ended syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &ended, 0, nil)
		if errors.Is(err, syscall.ECHILD) {
			return
		}
		if pid == command {
			r.status <- statusOf(ended)
			command = 0 // an orphan may get the same ID
		}
	}
}

// supervise passes signals on until the command or run has ended.
func (r *reaper) supervise() Status {
	for {
		select {
		case status := <-r.status:
			if status != 0 {
				r.grace = min(r.grace, gracePeriod)
			}
			return status
		case s := <-r.direct:
			r.directAt[s] = time.Now()
		case s, runLives := <-r.passed:
			r.shortenGrace(s, runLives)
			if !runLives {
				return Failed
			}
			if !r.wentToGroup(s) {
				_ = r.command.Signal(s) // fails if the command has just ended
			}
		}
	}
}

// shortenGrace takes a message from run. After a cancellation nothing is saved, so a long wait would gain nothing.
func (r *reaper) shortenGrace(s syscall.Signal, runLives bool) {
	switch {
	case !runLives:
		r.grace, r.passed = 0, nil
	case cancels(s):
		r.grace = min(r.grace, gracePeriod)
	}
}

// wentToGroup reports whether the command has already got a signal that run passes on. A terminal or a CI agent signals
// the whole process group, and many programs take a second signal as an order to skip their cleanup.
func (r *reaper) wentToGroup(s syscall.Signal) bool {
	if group, _ := syscall.Getpgid(r.command.Pid); group != syscall.Getpgrp() {
		return false
	}

	for timeout := time.After(groupWindow); time.Since(r.directAt[s]) > passWindow; {
		select {
		case direct := <-r.direct:
			r.directAt[direct] = time.Now()
		case <-timeout:
			return false
		}
	}
	delete(r.directAt, s)
	return true
}

// endDescendants sends SIGTERM to the command's descendants, and SIGKILL after the grace period. It reports whether
// they have all ended before that.
func (r *reaper) endDescendants() (orderly bool) {
	if r.grace > 0 {
		if hasNoChild() { // the search below reads a file of each process on the machine
			return true
		}
		signalAll(findFamily().ofCommand, syscall.SIGTERM)
		if r.awaitGrace() {
			return true
		}
		if left := findFamily().ofCommand; len(left) > 0 {
			fmt.Fprintf(os.Stderr, "warning: killing %s, which SIGTERM has not ended\n", describeProcesses(left))
		}
	}

	// SIGKILL is repeated, because a process may fork while it is being killed.
	for began := time.Now(); time.Since(began) < killTimeout; {
		signalAll(findFamily().ofCommand, syscall.SIGKILL)
		if r.awaitEnd(killPause) {
			return false
		}
	}
	if left := findFamily().ofCommand; len(left) > 0 {
		fmt.Fprintln(os.Stderr, "warning: SIGKILL has not ended", describeProcesses(left))
	}
	return false
}

func hasNoChild() bool {
	return unix.Waitid(unix.P_ALL, 0, new(unix.Siginfo), unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) == unix.ECHILD
}

// awaitGrace reports whether the descendants end within the grace period.
func (r *reaper) awaitGrace() bool {
	announced := false
	for began := time.Now(); time.Since(began) < r.grace; {
		if r.awaitEnd(4 * killPause) {
			return true
		}

		if waitsLong := time.Since(began) > quietWait && r.grace > gracePeriod; waitsLong && !announced {
			left := findFamily()
			fmt.Fprintf(os.Stderr, "localsnap: waiting up to %v for %s to end before the save\n", r.grace, describeProcesses(append(left.ofCommand, left.holders...)))
			announced = true
		}
	}
	return false
}

// awaitEnd waits for up to pause, and reports whether no descendant is left but those that serve disks.
func (r *reaper) awaitEnd(pause time.Duration) bool {
	select {
	case <-r.childless:
		return true
	case s, runLives := <-r.passed:
		r.shortenGrace(s, runLives)
		if s == syscall.SIGINT && time.Since(r.endedAt) > lateSignal {
			r.interrupted = true
		}
		return false
	case <-time.After(pause):
	}

	// One search can miss a process that forks and exits meanwhile.
	for range 2 {
		left := findFamily()
		if len(left.ofCommand)+len(left.holders) > 0 || len(left.servers) == 0 {
			return false
		}
	}
	return true
}
