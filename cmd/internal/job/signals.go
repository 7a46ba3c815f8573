package job

import (
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// passedSignals are the signals that the command gets.
var passedSignals = []os.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGUSR1, syscall.SIGUSR2}

// cancels reports whether one of passedSignals cancels a job. A script's trap can turn such a signal into status 0,
// although the work is half done.
func cancels(s syscall.Signal) bool { return s != syscall.SIGUSR1 && s != syscall.SIGUSR2 }

// notify is signal.Notify for passedSignals. It omits those that are ignored, as under nohup, so that the command ignores them too.
func notify() chan os.Signal {
	signals := make(chan os.Signal, len(passedSignals))
	for _, s := range passedSignals {
		if !signal.Ignored(s) {
			signal.Notify(signals, s)
		}
	}
	return signals
}

func (j *Job) catchSignals() (stop func()) {
	j.signals = notify()
	return func() { signal.Stop(j.signals) }
}

// flushTimeout limits the wait of flushSignals for its marker, which the caller of run may have blocked.
const flushTimeout = 5 * time.Second

// flushSignals returns when each of passedSignals that was sent to this process before the call has reached its channels.
// On a busy machine, such a signal can wait in the kernel, in a thread's handler, or in the runtime's queue.
func flushSignals() {
	marker := make(chan os.Signal, 1)
	signal.Notify(marker, syscall.SIGWINCH)
	defer signal.Stop(marker) // waits until the runtime's queue is empty

	// The kernel delivers the signals with lower numbers first.
	_ = syscall.Kill(os.Getpid(), syscall.SIGWINCH) // a process may always signal itself
	select {
	case <-marker:
	case <-time.After(flushTimeout):
	}

	// A thread takes part in this call only after it has left its handler. A build with cgo omits the call.
	_, _, _ = syscall.AllThreadsSyscall(syscall.SYS_GETPID, 0, 0, 0)
}

// receive records a signal that has arrived.
func (j *Job) receive(arrived os.Signal) syscall.Signal {
	s := arrived.(syscall.Signal)
	if cancels(s) {
		j.canceledBy = s
	}
	return s
}

// DieIfInterrupted ends this process by SIGINT if that signal has ended the job with the error err. After Ctrl-C, a
// shell stops its script only if the command has died from the signal. An exit status of 130 does not suffice.
func (j *Job) DieIfInterrupted(err error) {
	if j.canceledBy != syscall.SIGINT || !errors.Is(err, killedBy(syscall.SIGINT)) {
		return
	}

	signal.Reset(syscall.SIGINT)
	if signal.Ignored(syscall.SIGINT) || os.Getpid() == 1 { // a container's first process cannot kill itself
		return
	}
	_ = syscall.Kill(os.Getpid(), syscall.SIGINT) // the caller then exits with the status
	time.Sleep(time.Second)                       // another thread may receive the signal
}
