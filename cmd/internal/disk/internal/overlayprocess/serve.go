package overlayprocess

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fusefile"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/localdisk"
)

const (
	// progressPause is the least time between two lines with the progress.
	progressPause = 100 * time.Millisecond
	// requestTimeout limits the wait for the request of a connection.
	requestTimeout = time.Minute
)

// A Task is what a process needs to know about its disk.
type Task struct {
	Open func(context.Context) (*localdisk.Disk, error)
	// File is the path at which FUSE presents the disk.
	File string
	// Explain turns a failure of the disk into a message for the user.
	Explain func(error) error
}

// A server is the state of the process.
type server struct {
	process Process
	task    Task
	disk    *localdisk.Disk
	cause   *os.File

	stop    context.CancelFunc
	ended   chan struct{} // closed when the disk has ended, and its cause is stored
	stopped chan struct{} // closed when only the exit remains
}

// Serve is the main function of the process, which must exit when it returns. It serves the disk until that fails or
// is unmounted, until Stop is called, or until ctx ends.
func (p Process) Serve(ctx context.Context, task Task) error {
	serving, stop := context.WithCancel(ctx)
	defer stop()
	s := &server{process: p, task: task, stop: stop, ended: make(chan struct{}), stopped: make(chan struct{})}
	defer close(s.stopped)

	err := s.start(serving)
	s.reply(os.Stdout, err)
	if err != nil {
		return err
	}
	defer s.disk.Close()
	defer close(s.ended)

	select {
	case <-serving.Done():
	case <-s.disk.Life().Done():
	}
	switch failure := context.Cause(s.disk.Life()); {
	case failure != nil:
		return errors.Join(failure, s.setCause(task.Explain(failure).Error()))
	case ctx.Err() != nil: // a signal counts as a kill
		return nil
	}
	return s.setCause("")
}

// start opens the disk, and begins to serve it. Its goroutines and descriptors end with the process.
func (s *server) start(ctx context.Context) (err error) {
	p := s.process
	if err := prepareProcess(); err != nil {
		return err
	}
	if s.disk, err = s.task.Open(ctx); err != nil {
		return err
	}

	control, err := net.Listen("unix", p.file(controlSocket))
	if err != nil {
		return err
	}
	go s.accept(ctx, control)
	data, err := net.Listen("unix", p.Socket())
	if err != nil {
		return err
	}
	go (&nbd.Server{Exports: s.disk.Exports()}).Serve(ctx, data)

	if err := os.MkdirAll(filepath.Dir(s.task.File), 0o700); err != nil {
		return err
	}
	serveFile, err := fusefile.Mount(s.task.File, s.disk)
	if err != nil {
		return err
	}
	go func() {
		serveFile()
		s.stop()
	}()

	// A killed process cannot store its cause, so that one comes first. It also reserves the space for any other.
	if s.cause, err = os.OpenFile(p.file(causeFile), os.O_CREATE|os.O_WRONLY, 0o600); err != nil {
		return err
	}
	return s.setCause(errKilled.Error())
}

func prepareProcess() error {
	_ = os.WriteFile("/proc/self/comm", []byte(Name), 0)
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0) // needs CAP_SYS_RESOURCE
	if err := leaveMemoryLimit(); err != nil {
		return err
	}

	namespace, err := fsmount.HoldNamespace()
	if err != nil {
		return err
	}
	defer namespace.Close()
	_, err = unix.Dup(int(namespace.Fd())) // only the exit closes this copy
	return os.NewSyscallError("dup", err)
}

// setCause overwrites the first line of the file in place, which works on a full drive.
func (s *server) setCause(text string) error {
	_, err := s.cause.WriteAt([]byte(oneLine(text)+"\n"), 0)
	return err
}

func (s *server) accept(ctx context.Context, control net.Listener) {
	for {
		conn, err := control.Accept()
		if err != nil { // the process may be out of descriptors for a moment
			time.Sleep(progressPause)
			continue
		}
		go s.handle(ctx, conn)
	}
}

func (s *server) handle(ctx context.Context, conn net.Conn) {
	defer conn.Close()

	var request string
	_ = conn.SetReadDeadline(time.Now().Add(requestTimeout))
	if _, err := fmt.Fscanln(conn, &request); err != nil {
		return
	}
	_ = conn.SetReadDeadline(time.Time{})

	switch request {
	case requestUpload:
		s.reply(conn, s.upload(ctx, conn))
	case requestStop:
		s.stop()
		<-s.stopped
	case requestWait:
		<-s.ended
	default:
		s.reply(conn, fmt.Errorf("%s does not know the request %q", Name, request))
	}
}

// upload uploads the disk, unless the caller hangs up first.
func (s *server) upload(ctx context.Context, caller net.Conn) error {
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	go func() { // ends with the connection
		_, _ = io.Copy(io.Discard, caller)
		abort()
	}()

	var reported time.Time
	err := s.disk.Upload(ctx, func(sent, total int64) {
		if time.Since(reported) >= progressPause {
			fmt.Fprintf(caller, replyProgress+"\n", sent, total)
			reported = time.Now()
		}
	})
	if ctx.Err() != nil {
		return cmp.Or(s.process.Failure(), errors.New("its disk was disconnected during the upload"))
	}
	return err
}

func (s *server) reply(to io.Writer, result error) {
	if result == nil {
		fmt.Fprintln(to, replyDone)
		return
	}
	fmt.Fprintln(to, replyFailed+oneLine(s.task.Explain(result).Error()))
}

func oneLine(text string) string { return strings.ReplaceAll(text, "\n", "; ") }
