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

	"github.com/localsnap/localsnap/internal/inventory"
)

// The routes of a node's admin socket. Each replies with a [Status]. The last two take a [Record].
const (
	RouteStatus = "GET /drives"
	RouteAdd    = "POST /drives/add"
	RouteForget = "POST /drives/forget"
)

// requestTimeout bounds one request, which may write the table.
const requestTimeout = 30 * time.Second

// Status describes the drives of a running node.
type Status struct {
	Node    string // its name
	CanAdd  bool   // it has the role chunkserver
	Table   Table
	Running []Running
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

func (c Client) call(ctx context.Context, route string, r Record) (s Status, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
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
	if err != nil {
		return s, fmt.Errorf("no node replies on this machine: run the command as root, and start localsnap-node (%w)", errors.Unwrap(err))
	}
	defer response.Body.Close()
	switch response.StatusCode {
	case http.StatusOK:
		err = json.NewDecoder(response.Body).Decode(&s)
		return s, err
	case http.StatusNotFound:
		return s, errors.New("this machine's node runs an older version: restart localsnap-node")
	}
	text, _ := io.ReadAll(io.LimitReader(response.Body, 4096)) // a part is better than nothing
	return s, errors.New(strings.TrimSpace(string(text)))
}
