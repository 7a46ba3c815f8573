// Package job gives one command a disk of its own, for localsnap run.
//
// A job has up to four processes, and those of its disk:
//
//	run ──── reaper ──── command ───> mount <─── keeper
//	 │                                  │
//	 └────── holder          ┌──────────┴─────────────┐
//	           │      with --local-dir             without it
//	           │        loop device         nbd driver, or loop device,
//	           │             │                 nbdfuse and qemu-nbd
//	           │       localsnap-disk                 │
//	           │       overlay, cache       relay, or the local gateway
//	           │ API         │ NBD                    │ NBD
//	           └─────────────┴────── cluster ─────────┘
//
// run is the process that the user has started, and keeps the user's identity. It passes signals and results between
// the others (this file). The holder claims a private copy or a draft, mounts or serves it, renews it, and at last saves
// or discards it (holder.go). Only the holder needs root. The reaper adopts the command's orphans, so that it can end
// all descendants of the command, and no other process (reaper.go).
//
// A job that uses a cache can do without a disk (trysave.go). Even then it holds its directory (hold.go). But no job
// succeeds if the disk that it has got fails (failure.go).
//
// If run is killed, the reaper and the holder each see the end of a pipe. The reaper then kills the command, and the
// holder discards the disk. If the holder is killed too, the next job ends its claim. It finds the claim through the disk's
// record, or through an intent if the disk has no record yet (intent.go).
//
// # The path of a job
//
//  1. run starts the holder, through sudo -n if necessary.
//  2. The holder holds the directory, which needs no cluster. It then claims a private copy or a draft, and mounts it
//     (disk/job.go). Each renewal outlasts any outage for which the disk's I/O would wait.
//  3. The reaper starts the command. run asks for a save only if no signal has canceled the job, and the reaper had to kill nothing.
//  4. The keeper watches a draft for failed writes. When the disk fails, the keeper shuts the file system down, because ext4
//     would read unwritten files as zeros (disk/failure.go). It is a process of its own, because a job with separate steps has no holder.
//  5. The holder fails the job if its disk has failed. Otherwise it asks the keeper whether a write has failed, unmounts,
//     trims, flushes, and tells localsnap-disk to upload. It then asks the leader to save (see package fsm).
//
// With --socket, the holder runs the packages of localsnap-disk itself.
package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/internal/quote"
)

// Saving says whether a job's result becomes the next image.
type Saving string

// The kinds of jobs.
const (
	Discard Saving = ""
	Save    Saving = "save"     // the job fails if it cannot save
	TrySave Saving = "try-save" // the job runs without a draft, or without any disk, if necessary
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

	Local disk.LocalStore // the job does without it if necessary

	Patience time.Duration // see disk.Wish
	// ExpiresIn makes this a background job, whose disk stays for that long without a process that renews it.
	ExpiresIn time.Duration

	Saving Saving
	Draft  DraftSpec

	// NoCluster, if set, is why run has found no way to the cluster.
	NoCluster string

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
	Wait       time.Duration // how long Save waits for another job's draft, and for copies of its own mount
	FreshAt    int           // the percentage of use above which TrySave does without the image; 0 for none
	URL        string        // of the job in its CI system
}

func (s Spec) background() bool { return s.ExpiresIn != 0 }

func (s Spec) writesLocally() bool { return s.Local.Dir != "" }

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
	Warn   func(string)

	holder     *holderProcess
	signals    chan os.Signal
	canceledBy syscall.Signal // 0 unless a signal has canceled the job
}

// Leave mounts the disk of a background job, and leaves it mounted. ctx ends if a signal has preceded the call.
func (j *Job) Leave(ctx context.Context) (Kind, error) {
	defer j.catchSignals()()
	kind, err := j.start(ctx)
	if err != nil {
		return kind, err
	}

	if here := j.coveredDirectory(); here != "" && kind != NoDisk {
		j.Warn("the disk covers the working directory, so the calling shell does not see it until it runs cd " + quote.Argument(here))
	}
	return kind, j.end(keepDisk)
}

// Run runs a command with the disk, and then saves or discards that. The error is a [Status] if the command or
// the disk has failed. ctx ends if a signal has preceded the call.
func (j *Job) Run(ctx context.Context, command, env []string) error {
	defer j.catchSignals()()
	kind, err := j.start(ctx)
	if err != nil {
		return err
	}

	ended := j.supervise(command, env, kind)
	if errors.Is(ended.failure, errHolderDied) {
		return j.cleanUpAfter(ended.failure)
	}

	verdict, unfinished := j.judge(ended, kind)
	err = j.cleanUpAfter(j.end(verdict))
	if errors.Is(err, killedBy(syscall.SIGINT)) {
		return err
	}

	if errors.Is(err, diskFailed) { // the holder has named the cause
		return cmp.Or(ended.failure, error(Failed))
	}

	commandDecides := ended.failure != nil || j.Saving == TrySave
	if !commandDecides {
		return cmp.Or(unfinished, err)
	}
	for _, problem := range []error{unfinished, err} {
		if problem != nil && !errors.As(problem, new(Status)) {
			j.Warn(problem.Error())
		}
	}
	return ended.failure
}

// judge decides what becomes of the disk. The error says why a draft holds unfinished work, whatever the command's status.
func (j *Job) judge(ended ending, kind Kind) (verdict, error) {
	flushSignals() // a signal to the process group can end the command before this process has seen it
	for len(j.signals) > 0 {
		j.receive(<-j.signals)
	}

	switch {
	case kind != Draft:
		return discardDisk, nil
	case j.canceledBy != 0:
		return discardDisk, fmt.Errorf("%s was not saved, because %s has canceled the job", j.Volume, unix.SignalName(j.canceledBy))
	case ended.failure != nil:
		return discardDisk, nil
	case !ended.orderly:
		return discardDisk, fmt.Errorf("%s was not saved, because a process of the job had to be killed: stop it before the command ends", j.Volume)
	}
	return saveDisk, nil
}

// start starts the holder, and waits until the disk is ready. A signal aborts that.
func (j *Job) start(ctx context.Context) (Kind, error) {
	if ctx.Err() != nil {
		return "", errAborted
	}
	j.UID, j.GID = os.Getuid(), os.Getgid()
	j.Draft.URL = urlOfJob(os.Getenv)
	if j.Mount != "" {
		_ = os.MkdirAll(j.Mount, 0o777) // so that it belongs to the user; otherwise the holder creates it
	}

	var err error
	if j.holder, err = j.startHolder(j.Spec); err != nil {
		return "", err
	}
	select {
	case kind := <-j.holder.ready:
		if kind != NoDisk && j.Mount != "" {
			j.warnOfOwner()
		}
		return kind, nil
	case <-j.holder.exited:
		return "", j.cleanUpAfter(j.holder.result())
	case s := <-j.signals:
		j.holder.input.Close()
		<-j.holder.exited
		return "", killedBy(j.receive(s))
	}
}

// supervise runs the command, and returns when it has no descendants left.
func (j *Job) supervise(command, env []string, kind Kind) ending {
	grace := gracePeriod
	if kind == Draft {
		grace = saveGracePeriod
	}
	reaper, err := startReaper(command, env, j.coveredDirectory(), grace)
	if err != nil {
		return ending{failure: err}
	}
	defer reaper.abort()

	for {
		select {
		case s := <-j.signals:
			reaper.pass(j.receive(s))
		case <-j.holder.exited: // nothing renews the disk any more
			reaper.abort()
			<-reaper.result
			return ending{failure: errHolderDied}
		case ended := <-reaper.result:
			return ended
		}
	}
}

// end tells the holder what becomes of the disk, and waits for it. A cancellation aborts a save.
func (j *Job) end(v verdict) error {
	fmt.Fprintln(j.holder.input, v) // the result shows whether the holder has died
	for interrupted := false; ; {
		select {
		case <-j.holder.exited:
			err := j.holder.result()
			if interrupted && !errors.Is(err, errHolderDied) {
				return killedBy(syscall.SIGINT)
			}
			return err
		case s := <-j.signals:
			if cancels(j.receive(s)) {
				j.holder.input.Close()
			}
			interrupted = interrupted || s == syscall.SIGINT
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
