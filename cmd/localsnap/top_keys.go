package main

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/sleep"
)

// keys reads key presses from a terminal without line buffering or echo. The zero
// value reads nothing.
type keys struct {
	terminal *os.File
	before   unix.Termios
}

func openKeys(f *os.File) keys {
	before, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	if err != nil {
		return keys{}
	}
	raw := *before
	raw.Lflag &^= unix.ICANON | unix.ECHO // ISIG stays set, so Ctrl-C still sends SIGINT
	raw.Cc[unix.VMIN], raw.Cc[unix.VTIME] = 0, 0
	if unix.IoctlSetTermios(int(f.Fd()), unix.TCSETS, &raw) != nil {
		return keys{}
	}
	return keys{f, *before}
}

// quit waits up to d and reports whether q was pressed or ctx was canceled.
func (k keys) quit(ctx context.Context, d time.Duration) bool {
	const poll = 50 * time.Millisecond
	for end := time.Now().Add(d); time.Now().Before(end); {
		if sleep.For(ctx, poll) != nil {
			return true
		}
		var pressed [16]byte
		if k.terminal == nil {
			continue
		}
		n, _ := unix.Read(int(k.terminal.Fd()), pressed[:]) // does not block: VMIN and VTIME are 0
		for _, key := range pressed[:max(n, 0)] {
			if key == 'q' || key == 'Q' {
				return true
			}
		}
	}
	return false
}

func (k keys) close() {
	if k.terminal != nil {
		_ = unix.IoctlSetTermios(int(k.terminal.Fd()), unix.TCSETS, &k.before) // fails only if the terminal is gone
	}
}
