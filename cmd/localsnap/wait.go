package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// waitPoll is the longest pause between two polls of a background operation.
	waitPoll = 100 * time.Millisecond
	// waitLine is the interval between progress lines when stderr is not a terminal.
	waitLine = 5 * time.Second
	barWidth = 30
)

// waiting holds the --wait flag of commands that start a background operation.
type waiting struct {
	Wait bool `short:"w" help:"Wait for the operation to finish, and show progress."`
}

// follow polls the background operation named what until it is done, and shows its
// progress on stderr. If ctx is canceled first, the error explains that the operation
// continues and that the command again shows its state.
func (a *access) follow(ctx context.Context, what, again string, poll func(context.Context) (percent int, done bool, err error)) error {
	bar := progress{w: a.err, what: plain(what), terminal: isTerminal(a.err)}
	defer bar.end()

	err := sleep.Poll(ctx, waitPoll, func() (bool, error) {
		percent, done, err := poll(ctx)
		if err == nil {
			bar.at(percent, done)
		}
		return done, err
	})
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("%s continues in the background; check it with: localsnap %s", what, again)
	}
	return err
}

// progress draws a progress bar on a terminal, and prints periodic lines elsewhere.
type progress struct {
	w        io.Writer
	what     string
	terminal bool
	note     string // printed after the percentage
	shown    bool   // the current line holds a bar
	next     time.Time
}

func (p *progress) at(percent int, done bool) {
	percent = min(max(percent, 0), 100)
	if p.terminal {
		fmt.Fprintf(p.w, "\r%s %s %3d%%%s\x1b[K", p.what, bar(percent, barWidth), percent, p.note)
		p.shown = true
		if done {
			p.end()
		}
		return
	}
	if now := time.Now(); done || !now.Before(p.next) {
		fmt.Fprintf(p.w, "%s: %d%%%s\n", p.what, percent, p.note)
		p.next = now.Add(waitLine)
	}
}

// bar renders a percentage as a bar of the given width.
func bar(percent, width int) string {
	full := width * percent / 100
	return "[" + strings.Repeat("#", full) + strings.Repeat(".", width-full) + "]"
}

// end terminates the bar's line, if there is one.
func (p *progress) end() {
	if p.shown {
		fmt.Fprintln(p.w)
		p.shown = false
	}
}

func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	return err == nil
}
