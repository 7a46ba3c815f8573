package drives

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// The routes of a node's admin socket. Each replies with a [Status]. Those with POST take a [Record].
const (
	RouteStatus = "GET /drives"
	RouteAdd    = "POST /drives/add"
	RouteForget = "POST /drives/forget"

	RouteMoveJournal  = "POST /drives/move-journal"
	RouteLoseJournal  = "POST /drives/lose-journal"
	RouteEraseJournal = "POST /drives/erase-journal"
)

const (
	// requestTimeout bounds one request, which may write the table.
	requestTimeout = 30 * time.Second
	// moveTimeout bounds the move of a journal, which is preallocated slowly.
	moveTimeout = 10 * time.Minute
)

// Status describes the drives of a running node.
type Status struct {
	Node           string // its name
	CanAdd         bool   // it has the role chunkserver
	JournalDevices bool   // its version supports them
	Table          Table
	Running        []Running
}

// Running is a drive whose chunkserver the node runs, or tries to.
type Running struct {
	inventory.Drive
	Joined bool // the cluster has admitted the chunkserver
}

// Name returns the name of the drive with a number.
func (s Status) Name(number int) string { return fmt.Sprintf("%s:%d", s.Node, number) }

// At returns the running drive in a directory, or the zero value.
func (s Status) At(dir string) Running {
	for _, r := range s.Running {
		if r.Dir == dir {
			return r
		}
	}
	return Running{}
}

// Client calls a node through an HTTP client of its admin socket.
type Client struct{ HTTP *http.Client }

// Status returns the node's drives.
func (c Client) Status(ctx context.Context) (Status, error) {
	return c.call(ctx, RouteStatus, Record{})
}

// Add records a drive as [Table.Add] does, and starts its chunkserver.
func (c Client) Add(ctx context.Context, r Record) (Status, error) { return c.call(ctx, RouteAdd, r) }

// Forget records the removal of the drive with the Number and Store of r, and stops its chunkserver.
func (c Client) Forget(ctx context.Context, r Record) (Status, error) {
	return c.call(ctx, RouteForget, r)
}

// MoveJournal moves the journal of a running store to the journal device at a mount point or, if that is empty, back
// to its drive.
func (c Client) MoveJournal(ctx context.Context, store, device string) (Status, error) {
	return c.callWithin(ctx, moveTimeout, RouteMoveJournal, Record{Store: store, Journal: JournalDevice{Dir: device}})
}

// LoseJournal records that the journal of a store is lost, and starts the store without it.
func (c Client) LoseJournal(ctx context.Context, store string) (Status, error) {
	return c.call(ctx, RouteLoseJournal, Record{Store: store})
}

// EraseJournal deletes the journal of a store from the journal device at a mount point. It fails unless the store runs
// with another journal, or its drive was removed.
func (c Client) EraseJournal(ctx context.Context, store, device string) (Status, error) {
	return c.call(ctx, RouteEraseJournal, Record{Store: store, Journal: JournalDevice{Dir: device}})
}

func (c Client) call(ctx context.Context, route string, r Record) (Status, error) {
	return c.callWithin(ctx, requestTimeout, route, r)
}

func (c Client) callWithin(ctx context.Context, limit time.Duration, route string, r Record) (s Status, err error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	body, err := json.Marshal(r)
	if err != nil {
		return s, err
	}
	method, path, _ := strings.Cut(route, " ")
	request, err := http.NewRequestWithContext(ctx, method, "http://localhost"+path, bytes.NewReader(body))
	if err != nil {
		return s, err
	}
	response, err := c.HTTP.Do(request)
	if errors.Is(err, context.DeadlineExceeded) {
		return s, fmt.Errorf("this machine's node has not replied in time: see the kernel's log for a device that hangs (%w)", errors.Unwrap(err))
	}
	if err != nil {
		return s, fmt.Errorf("no node replies on this machine: run the command as root, and start localsnap-node (%w)", errors.Unwrap(err))
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusOK {
		err = json.NewDecoder(response.Body).Decode(&s)
		return s, err
	}
	text, _ := io.ReadAll(io.LimitReader(response.Body, 4096)) // a part is better than nothing
	return s, errors.New(strings.TrimSpace(string(text)))
}
