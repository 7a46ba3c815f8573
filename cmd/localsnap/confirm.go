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

// confirmPurge names the clones in /RecycleBin that are destroyed if the snapshot file@name is
// deleted, or the volume file if name is empty. On a terminal it asks whether to proceed, unless
// force is set. It returns nil if the deletion may go ahead.
func (a *access) confirmPurge(ctx context.Context, file, name string, force bool) error {
	object := file
	if name != "" {
		object += "@" + name
	}
	clones, err := get(ctx, a, a.api.Children, client.ChildrenRequest{User: a.User, File: file, Name: name})
	if err != nil {
		return advise(err, object)
	}
	if guests := clones.GuestClones; guests.Total() > 0 { // the deletion fails, or only hides the snapshot
		if name != "" && guests.Live == 0 {
			fmt.Fprintf(a.err, "the space of %s stays in use until other users' clones have left /RecycleBin\n", plain(object))
		}
		return nil
	}
	if len(clones.Deleted) == 0 || len(clones.FileInfos) > 0 { // live clones make the deletion fail
		return nil
	}
	fmt.Fprintf(a.err, "warning: deleting %s also destroys these deleted clones, which can then no longer be restored:\n", plain(object))
	for _, clone := range clones.Deleted {
		fmt.Fprintln(a.err, " ", plain(clone.File))
	}
	if force || !isTerminal(os.Stdin) || !isTerminal(a.err) {
		return nil
	}
	return confirm(ctx, os.Stdin, a.err, "Delete "+plain(object)+"?")
}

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
