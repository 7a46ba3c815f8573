// Package job gives one command a disk of its own, for localsnap run.
//
// A job has up to four processes:
//
//	run ── reaper ── command
//	 └──── holder
//
// run is the process that the user has started, and keeps the user's identity. It passes signals and results between
// the others (this file). The holder claims a private copy or a draft, mounts or serves it, renews it, and at last saves
// or discards it (holder.go). Only the holder needs root. The reaper adopts the command's orphans, so that it can end
// all descendants of the command, and no other process (reaper.go).
//
// If run is killed, the reaper and the holder each see the end of a pipe. The reaper then kills the command, and the
// holder discards the disk. If the holder is killed too, the next job ends its claim. It finds the claim through the disk's
// record, or through an intent if the disk has no record yet (intent.go).
package job

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"
)

// Saving says whether a job's result becomes the next image.
type Saving string

// The kinds of jobs.
const (
	Discard Saving = ""
	Save    Saving = "save"     // the job fails if it cannot save
	TrySave Saving = "try-save" // the job runs without a draft if necessary
)

// AfterFailedSave returns the error of a job whose save has failed with err. A job with TrySave only warns.
func (s Saving) AfterFailedSave(err error, warn func(string)) error {
	if s != TrySave {
		return err
	}
	warn(err.Error())
	return nil
}

// Spec describes the disk of a job. Its paths are absolute.
type Spec struct {
	Volume string
	Image  string // empty for the newest

	Mount  string // the directory at which to mount the disk
	Socket string // instead of Mount, the path at which to serve it by NBD
	Key    []byte // of an encrypted image

	Patience time.Duration // see disk.Wish
	// ExpiresIn makes this a background job, whose disk stays for that long without a process that renews it.
	ExpiresIn time.Duration

	Saving Saving
	Draft  DraftSpec

	UID, GID int // own the top directory of a new file system
}

// DraftSpec has the settings of a job that saves. Most are as in client.BeginDraftRequest.
type DraftSpec struct {
	Fresh      bool
	Bytes      uint64
	Pool       string
	Keep       int
	With       []string
	FileSystem string        // for an empty draft
	Wait       time.Duration // how long Save waits for another job's draft
}

func (s Spec) background() bool { return s.ExpiresIn != 0 }

// Kind is the kind of disk that a job has got.
type Kind string

// The kinds of disks.
const (
	PrivateCopy Kind = "private copy"
	Draft       Kind = "draft"
	NoDisk      Kind = "none"
)

// A Status is an exit status other than 0, whose cause needs no further message.
type Status int

// The statuses that are not the command's own. They are those of env(1).
const (
	Failed      Status = 125
	notRunnable Status = 126
	notFound    Status = 127
)

func (s Status) Error() string { return fmt.Sprint("exit status ", int(s)) }

// statusOf returns the status of a process that has ended, as a shell reports it.
func statusOf(ended syscall.WaitStatus) Status {
	if ended.Signaled() {
		return killedBy(ended.Signal())
	}
	return Status(ended.ExitStatus())
}

func killedBy(s syscall.Signal) Status { return 128 + Status(s) }

// A Job is the side of a job that runs as the user.
type Job struct {
	Spec
	Holder Subcommand // runs [Holder.Run]
	Stderr io.Writer

	holder  *holderProcess
	signals chan os.Signal
}

// Leave mounts the disk of a background job, and leaves it mounted.
func (j *Job) Leave() (Kind, error) {
	defer j.catchSignals()()
	kind, err := j.start()
	if err != nil {
		return kind, err
	}
	return kind, j.end(keepDisk)
}

// Run runs a command with the disk, and then saves or discards that. The error is a [Status] if the command has failed.
func (j *Job) Run(command, env []string) error {
	defer j.catchSignals()()
	if _, err := j.start(); err != nil {
		return err
	}

	failure := j.supervise(command, env)
	if errors.Is(failure, errHolderDied) {
		return j.cleanUpAfter(failure)
	}

	verdict := discardDisk
	if failure == nil && j.Saving != Discard {
		verdict = saveDisk
	}
	err := j.cleanUpAfter(j.end(verdict))

	commandDecides := failure != nil || j.Saving == TrySave
	if !commandDecides {
		return err
	}
	if err != nil && !errors.As(err, new(Status)) {
		fmt.Fprintln(j.Stderr, "warning:", err)
	}
	return failure
}

// passedSignals are the signals that the command gets.
var passedSignals = []os.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGUSR1, syscall.SIGUSR2}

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

// start starts the holder, and waits until the disk is ready. A signal aborts that.
func (j *Job) start() (Kind, error) {
	j.UID, j.GID = os.Getuid(), os.Getgid()
	if j.Mount != "" {
		_ = os.MkdirAll(j.Mount, 0o777) // so that it belongs to the user; otherwise the holder creates it
	}

	var err error
	if j.holder, err = j.startHolder(j.Spec); err != nil {
		return "", err
	}
	select {
	case kind := <-j.holder.ready:
		return kind, nil
	case <-j.holder.exited:
		return "", j.cleanUpAfter(j.holder.result())
	case s := <-j.signals:
		j.holder.input.Close()
		<-j.holder.exited
		return "", killedBy(s.(syscall.Signal))
	}
}

// supervise runs the command, and returns when it has no descendants left.
func (j *Job) supervise(command, env []string) error {
	reaper, err := startReaper(command, env, j.workingDirectory())
	if err != nil {
		return err
	}
	defer reaper.abort()

	for {
		select {
		case s := <-j.signals:
			reaper.pass(s.(syscall.Signal))
		case <-j.holder.exited: // nothing renews the disk any more
			reaper.abort()
			<-reaper.result
			return errHolderDied
		case err := <-reaper.result:
			return err
		}
	}
}

// workingDirectory returns the command's directory if the mount has covered that of this process, or else "".
func (j *Job) workingDirectory() string {
	here, err := os.Getwd()
	if err != nil || j.Mount == "" {
		return ""
	}
	if below, err := filepath.Rel(j.Mount, here); err != nil || !filepath.IsLocal(below) {
		return ""
	}
	return here
}

// end tells the holder what becomes of the disk, and waits for it. A signal aborts a save.
func (j *Job) end(v verdict) error {
	fmt.Fprintln(j.holder.input, v) // the result shows whether the holder has died
	for {
		select {
		case <-j.holder.exited:
			return j.holder.result()
		case <-j.signals:
			j.holder.input.Close()
		}
	}
}

// cleanUpAfter removes the job's disk if err says that its holder was killed. It returns err, joined with its own failure.
func (j *Job) cleanUpAfter(err error) error {
	if !errors.Is(err, errHolderDied) {
		return err
	}
	return errors.Join(err, j.removeOrphan())
}

// removeOrphan removes the disk of a holder that was killed. Each new holder begins with that.
func (j *Job) removeOrphan() error {
	if j.Mount == "" {
		return nil
	}

	sweeper, err := j.startHolder(Spec{})
	if err != nil {
		return err
	}
	<-sweeper.exited
	if err := sweeper.result(); err != nil {
		return errors.New("its disk stays until the next job removes it")
	}
	return nil
}

var errHolderDied = errors.New("the process that holds the job's disk was killed")

// holderProcess is the handle on a holder.
type holderProcess struct {
	cmd    *exec.Cmd
	input  io.WriteCloser
	ready  chan Kind
	exited chan struct{}
}

func (j *Job) startHolder(spec Spec) (*holderProcess, error) {
	cmd, input, err := j.Holder.command(spec.Socket == "")
	if err != nil {
		return nil, err
	}
	cmd.Stderr = j.Stderr
	output, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := j.Holder.start(cmd, input); err != nil {
		return nil, err
	}

	h := &holderProcess{cmd: cmd, input: input, ready: make(chan Kind, 1), exited: make(chan struct{})}
	_ = json.NewEncoder(input).Encode(spec) // the result shows whether the holder has died
	go h.follow(output)
	return h, nil
}

// follow ends with the holder.
func (h *holderProcess) follow(output io.Reader) {
	defer close(h.exited)
	if lines := bufio.NewScanner(output); lines.Scan() {
		h.ready <- Kind(lines.Text())
	}
	_ = h.cmd.Wait() // result reads the state
}

// result returns the outcome of a holder that has exited. It has printed its own error.
func (h *holderProcess) result() error {
	switch status := statusOf(h.cmd.ProcessState.Sys().(syscall.WaitStatus)); {
	case status == 0:
		return nil
	case status == Failed:
		return Failed
	case status < Failed && usesSudo(h.cmd):
		return errNoSudo
	case status < Failed:
		return Failed
	}
	return errHolderDied
}
