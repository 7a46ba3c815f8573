// Package keeper runs a background process that watches one disk, or holds its files open. It is not on the I/O path. Three kinds
// of disks have one:
//
//   - In a container, the keeper holds the device, which the kernel removes at its last close.
//   - For a job, the keeper notices when the disk stalls or fails. For a draft, it also notices each write that fails
//     (writewatch.go). Only then does it keep the mount open.
//   - For a FUSE disk, the keeper notices when the gateway will never serve the disk again. For that it holds no file.
//
// The keeper is this executable, started with keeperFlag. It listens on a Unix socket. Each connection carries one
// request, and the reply is a line with the text of an error, or an empty line.
package keeper

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/program"
)

const (
	keeperFlag = "--disk-keeper"
	// ProcessName is the name of the process in ps.
	ProcessName = "localsnap-keep"
	// keeperVariable holds the argument of Start.
	keeperVariable = "LOCALSNAP_KEEPER_RECORD"
	// keeperDevice is the descriptor of the device that a keeper inherits.
	keeperDevice = 3

	// keeperPeriod is how often a keeper checks its disk.
	keeperPeriod = 500 * time.Millisecond
	// keeperTimeout limits the wait for a keeper to start or to exit.
	keeperTimeout = 30 * time.Second
)

// A Request is a message to a keeper.
type Request string

// The requests. Processes of different versions exchange them, so their texts must not change.
// A keeper reports success for a request that it does not know.
const (
	OpenMount  Request = "open"  // begin to watch the mount
	SyncMount  Request = "sync"  // flush and close the mount, and fail if any write has failed
	CloseMount Request = "close" // close the mount without a flush
	exitKeeper Request = "exit"
)

var errNoKeeper = errors.New("the process " + ProcessName + ", which watches the disk, has been killed")

// A Task is what a keeper needs to know about its disk.
type Task struct {
	Name   string // of the disk, for messages
	Socket Socket
	// Needed reports whether the disk still exists. Otherwise the keeper exits.
	Needed func() bool
	// MountPoint returns the directory at which the disk is mounted now.
	MountPoint func() (string, error)

	// Patience, unless it is zero, is how long the disk's I/O may wait before the keeper calls Disconnect.
	Patience time.Duration
	// Stalled is the cause that the keeper reports after that time.
	Stalled error
	// Transport returns the device that sends the disk's I/O to the cluster.
	Transport  func() (string, error)
	Disconnect func(cause error) error

	// Watches run beside the keeper's own work, until ctx ends.
	Watches []func(ctx context.Context)
}

// Main runs this process as a keeper if it was started as one, and then does not return. load receives the
// argument of Start.
func Main(load func(argument string) (Task, error)) {
	if len(os.Args) != 2 || os.Args[1] != keeperFlag {
		return
	}
	if err := runKeeper(load); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	os.Exit(0)
}

// A Socket is the path of the Unix socket on which a keeper listens.
type Socket string

// Start starts a keeper that holds a device open, unless path is empty, and waits until it is ready.
func Start(path, argument string) error {
	flags := os.O_RDONLY | unix.O_DIRECT
	if path == "" {
		path, flags = os.DevNull, os.O_RDONLY
	}
	device, err := os.OpenFile(path, flags, 0)
	if err != nil {
		return err
	}
	defer device.Close()
	ready, theirs, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ready.Close()

	cmd, err := program.Background("localsnap keeper", []*os.File{device}, fmt.Sprintf("/proc/%d/exe", os.Getpid()), keeperFlag)
	if err == nil {
		cmd.Env, cmd.Stdout = []string{keeperVariable + "=" + argument}, theirs
		err = cmd.Start()
	}
	theirs.Close()
	if err != nil {
		return err
	}
	go cmd.Wait() // ends with the keeper

	return errors.Join(ready.SetReadDeadline(time.Now().Add(keeperTimeout)), readReply(ready))
}

// Ask sends a request, and waits until the keeper has carried it out.
func (s Socket) Ask(ctx context.Context, request Request) error {
	conn, err := net.Dial("unix", string(s))
	if err != nil {
		return errNoKeeper
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	if _, err := fmt.Fprintln(conn, request); err != nil {
		return errNoKeeper
	}
	err = readReply(conn)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func readReply(from io.Reader) error {
	line, err := bufio.NewReader(from).ReadString('\n')
	switch {
	case err != nil:
		return errNoKeeper
	case line != "\n":
		return errors.New(strings.TrimSpace(line))
	}
	return nil
}

// Stop tells the keeper to exit, and removes its socket.
func (s Socket) Stop(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, keeperTimeout)
	defer cancel()
	_ = s.Ask(ctx, exitKeeper)
	os.Remove(string(s))
}

// A keeperProcess is the state of a keeper.
type keeperProcess struct {
	task   Task
	device *os.File
	writeWatch

	exit context.CancelFunc
}

// runKeeper is the main function of a keeper. It prints an empty line when it is ready.
func runKeeper(load func(string) (Task, error)) error {
	_ = os.WriteFile("/proc/self/comm", []byte(ProcessName), 0)
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0) // needs CAP_SYS_RESOURCE
	task, err := load(os.Getenv(keeperVariable))
	if err != nil {
		return err
	}

	if err := os.MkdirAll(filepath.Dir(string(task.Socket)), 0o700); err != nil {
		return err
	}
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: string(task.Socket)})
	if err != nil {
		return err
	}
	listener.SetUnlinkOnClose(false) // the path may belong to a successor by then

	ctx, exit := context.WithCancel(context.Background())
	defer exit()
	unix.CloseOnExec(keeperDevice)
	k := &keeperProcess{task: task, device: os.NewFile(keeperDevice, task.Name), exit: exit}
	// These goroutines end with the process.
	go k.serve(listener)
	if task.Patience != 0 {
		go k.watch(ctx, task, k.device)
	}
	for _, watch := range task.Watches {
		go watch(ctx)
	}
	fmt.Println()

	for ticks := time.Tick(keeperPeriod); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-ticks:
		}
		if !task.Needed() {
			return nil
		}
	}
}

func (k *keeperProcess) serve(listener net.Listener) {
	var requests sync.WaitGroup
	defer requests.Wait()
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		requests.Go(func() { k.reply(conn) }) // a request to exit must not wait for a sync
	}
}

func (k *keeperProcess) reply(conn net.Conn) {
	defer conn.Close()
	var request Request
	if _, err := fmt.Fscanln(conn, &request); err != nil {
		return
	}

	var err error
	switch request {
	case OpenMount:
		err = k.open(k.task)
	case SyncMount:
		err = k.sync()
	case CloseMount:
		k.close()
	case exitKeeper:
		defer k.exit()
		k.close()
		k.device.Close()
	}

	if err == nil {
		fmt.Fprintln(conn)
	} else {
		fmt.Fprintln(conn, strings.ReplaceAll(err.Error(), "\n", "; "))
	}
}
