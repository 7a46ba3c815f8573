package main

import (
	"os"
	"runtime"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// flushers are the commands that are on the write path of a disk.
var flushers = []string{"dev", "node", "server", "chunkserver", "gateway", "relay", "overlay"}

// becomeFlusher sets PR_SET_IO_FLUSHER for a role, which prevents a deadlock when the machine
// serves its own disks. The kernel then neither throttles the role on dirty pages that only the
// role can write back, nor makes it write back such pages to reclaim memory. The flag requires
// CAP_SYS_RESOURCE, which a non-root process drops afterwards. Without the capability nothing
// happens, which is harmless on a machine without disks.
//
// The flag is per thread and inherited, so the program re-executes itself from a thread that has it.
func becomeFlusher(args []string) {
	if len(args) < 2 || !slices.Contains(flushers, args[1]) {
		return
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if on, err := unix.PrctlRetInt(unix.PR_GET_IO_FLUSHER, 0, 0, 0, 0); err != nil || on != 0 {
		return // already set, or not permitted
	}
	self, err := os.Executable()
	if err != nil || unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0) != nil {
		return
	}
	if unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0) == nil {
		_ = syscall.Exec(self, args, os.Environ()) // on failure only this thread has the flag
	}
}
