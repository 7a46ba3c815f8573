package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/localsnap/localsnap/api/client"
)

// confirmPurge names the clones in /RecycleBin that are destroyed with a volume. On a terminal it asks whether to
// proceed, unless force is set. It returns nil if the deletion may go ahead.
func (a *access) confirmPurge(ctx context.Context, file string, force bool) error {
	clones, err := get(ctx, a, a.api.Children, client.ChildrenRequest{User: a.User, File: file})
	if err != nil {
		return advise(err, file)
	}

	if !a.warnOfPurge(file, clones) || force || !a.isInteractive() {
		return nil
	}
	return confirm(ctx, os.Stdin, a.err, "Delete "+plain(file)+"?")
}

// warnOfPurge names the clones in /RecycleBin that the deletion of a volume or snapshot destroys. It reports whether there are any.
func (a *access) warnOfPurge(object string, clones client.FilesReply) bool {
	survives := len(clones.FileInfos) > 0 || clones.GuestClones.Total() > 0 // the deletion fails, or only hides a snapshot
	if survives || len(clones.Deleted) == 0 {
		return false
	}

	fmt.Fprintf(a.err, "warning: deleting %s also destroys these deleted clones, which can then no longer be restored:\n", plain(object))
	for _, clone := range clones.Deleted {
		fmt.Fprintln(a.err, " ", plain(clone.File))
	}
	return true
}

// isInteractive reports whether a user at a terminal has started the command.
func (a *access) isInteractive() bool { return isTerminal(os.Stdin) && isTerminal(a.err) }

// errDeclined reports that the user did not answer a question with yes.
var errDeclined = errors.New("canceled: nothing was changed")

// confirm prints a question and returns errDeclined unless the next line of in is "y" or "yes". If
// ctx ends first, the goroutine that reads in stays blocked until the command exits.
func confirm(ctx context.Context, in io.Reader, out io.Writer, question string) error {
	fmt.Fprint(out, question, " [y/N] ")
	answer := make(chan string, 1)
	go func() {
		line, _ := bufio.NewReader(in).ReadString('\n') // end of input means no
		answer <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case line := <-answer:
		if line == "y" || line == "yes" {
			return nil
		}
	case <-ctx.Done():
		fmt.Fprintln(out)
	}
	return errDeclined
}
