package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/alecthomas/kong"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// commandVariable has the command line that TestServiceWithBlockedLog runs in a child process.
const commandVariable = "LOCALSNAP_TEST_COMMAND"

// startWithBlockedLog runs a command in a process whose standard error is a full pipe, and returns the pipe's other end.
func startWithBlockedLog(t *testing.T, command string) (child *exec.Cmd, log *os.File) {
	log, stderr, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer stderr.Close()
	t.Cleanup(func() { log.Close() })
	size, err := unix.FcntlInt(stderr.Fd(), unix.F_GETPIPE_SZ, 0)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprint(stderr, strings.Repeat("\n", size))

	child = exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestServiceWithBlockedLog$")
	child.Env, child.Stderr = append(os.Environ(), commandVariable+"="+command), stderr
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	return child, log
}

func TestServiceWithBlockedLog(t *testing.T) {
	tier.Full(t)
	if command := os.Getenv(commandVariable); command != "" {
		os.Exit(execute(interruptible(), strings.Fields(command), os.Stdout, os.Stderr))
	}
	t.Parallel()
	address := fmt.Sprint("127.0.0.1:", freePorts(t))
	command := "server --id s --server s=" + address + " --data "
	server, log := startWithBlockedLog(t, command+t.TempDir())

	// get returns the body of a successful reply, or "".
	get := func(path string) string {
		c := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
		response, err := c.Get("http://" + address + path)
		if err != nil {
			return ""
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		if response.StatusCode != http.StatusOK {
			return ""
		}
		return string(body)
	}
	polltest.Await(t, "the server", func() bool { return get("/readyz") != "" })
	if reply := get("/SnapshotCloneService?Version=1.5&User=ann&Action=CreateDir&File=/ann"); !strings.Contains(reply, `"Code":"0"`) {
		t.Errorf("a change returns %q", reply)
	}
	if !strings.Contains(get("/metrics"), "\nlocalsnap_log_dropped_lines_total 0\n") {
		t.Error("the metrics lack the dropped lines")
	}

	// This one finds the port in use, and its error cannot be written.
	second, _ := startWithBlockedLog(t, command+t.TempDir())
	if err := second.Wait(); second.ProcessState.ExitCode() != 1 {
		t.Errorf("a server that cannot start ends with %v", err)
	}

	if err := server.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	polltest.Await(t, "the server to stop", func() bool { return get("/healthz") == "" })
	lines, _ := io.ReadAll(log)
	if err := server.Wait(); err != nil || !strings.Contains(string(lines), "CreateDir") {
		t.Errorf("the server ends with %v, and has logged %s", err, strings.TrimSpace(string(lines)))
	}
}

// A command that moved to another type would silently lose its queue.
func TestServicesAreCommands(t *testing.T) {
	t.Parallel()
	parser, err := newParser(new(commands))
	if err != nil {
		t.Fatal(err)
	}
	for _, service := range services {
		if !slices.ContainsFunc(parser.Model.Leaves(false), func(n *kong.Node) bool { return n.Target.Type() == service }) {
			t.Errorf("no command has the type %v", service)
		}
	}
}
