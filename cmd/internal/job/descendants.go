package job

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/localsnap/localsnap/internal/program"
)

// A family has the IDs of this process's descendants.
//
// A command can run further jobs. The processes of their disks are descendants too, but killing those would leave a
// dead mount and a claim. A nested holder removes its disk by itself once its run has ended.
type family struct {
	ofCommand []int
	holders   []int // of nested jobs
	servers   []int // the background processes of disks, which may outlive the command
}

func findFamily() (f family) {
	children := childrenByParent()
	pending := children[os.Getpid()]
	delete(children, os.Getpid())

	for ; len(pending) > 0; pending = pending[1:] {
		pid := pending[0]
		switch args := argumentsIfOurs(pid); {
		case isHolder(args):
			f.holders = append(f.holders, pid)
		case servesDisk(args):
			f.servers = append(f.servers, pid)
		default:
			f.ofCommand = append(f.ofCommand, pid)
			pending = append(pending, children[pid]...)
			delete(children, pid) // reused IDs could form a cycle
		}
	}
	return f
}

func childrenByParent() map[int][]int {
	children := make(map[int][]int)
	files, _ := filepath.Glob("/proc/[0-9]*/stat") // fails only for a malformed pattern
	for _, file := range files {
		text, _ := os.ReadFile(file) // empty if the process has ended
		afterName := text[bytes.LastIndexByte(text, ')')+1:]

		var state string
		var parent int
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
		if _, err := fmt.Sscan(string(afterName), &state, &parent); err == nil {
			children[parent] = append(children[parent], pid)
		}
	}
	return children
}

func procOf(pid int) string { return fmt.Sprint("/proc/", pid) }

// argumentsIfOurs returns the arguments of a process whose program may belong to a disk. It reads no others, because
// that blocks while a process is stuck in a page fault.
func argumentsIfOurs(pid int) []string {
	self, _ := os.Executable() // without it, the usual name remains
	programs := []string{fmt.Sprintf("%.15s", filepath.Base(self)), "localsnap", "localsnap-keep", "localsnap-disk", "nbdfuse", "sudo"}
	if !slices.Contains(programs, program.NameOf(procOf(pid))) {
		return nil
	}

	line, _ := os.ReadFile(procOf(pid) + "/cmdline") // empty if the process has ended
	return strings.Split(string(line), "\x00")[1:]
}

func isHolder(args []string) bool {
	return slices.Contains(args, subcommandFlag) || slices.Index(args, HolderCommand) == 0
}

// servesDisk recognizes a disk's relay, overlay, watcher, keeper or nbdfuse.
func servesDisk(args []string) bool {
	if len(args) == 0 {
		return false
	}
	isFuseFile := func(arg string) bool { return strings.HasPrefix(arg, "/run/localsnap/disks/") }
	return slices.Contains([]string{"relay", "overlay", "disks", "--disk-keeper"}, args[0]) || slices.ContainsFunc(args, isFuseFile)
}

// describeProcesses names the first few of some processes.
func describeProcesses(pids []int) string {
	const named = 5
	var names []string
	for _, pid := range pids[:min(len(pids), named)] {
		names = append(names, fmt.Sprintf("process %d (%q)", pid, program.NameOf(procOf(pid))))
	}
	if len(pids) > named {
		names = append(names, fmt.Sprintf("and %d more", len(pids)-named))
	}
	return strings.Join(names, ", ")
}

func signalAll(pids []int, s syscall.Signal) {
	var foreign []string // the command has started them through sudo
	for _, pid := range pids {
		if errors.Is(syscall.Kill(pid, s), syscall.EPERM) {
			foreign = append(foreign, strconv.Itoa(pid))
		}
	}

	if len(foreign) > 0 {
		kill := exec.Command("sudo", append([]string{"-n", "sh", "-c", `kill -"$0" "$@"`, strconv.Itoa(int(s))}, foreign...)...)
		_ = kill.Run() // the caller reports survivors
	}
}
