package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role"
)

const defaultAPIPort = 5555

type devCmd struct {
	Data      string     `default:"./data" placeholder:"DIR" help:"Directory for everything that the cluster keeps. Default: ${default}."`
	APIPort   uint16     `default:"${apiPort}" help:"Port of the first server; the ports up to 32 above are used too."`
	NbdPort   uint16     `default:"10809" help:"Port to listen on for NBD."`
	NbdSocket string     `placeholder:"PATH" help:"Unix socket to listen on for NBD. Default: nbd.sock in the data directory."`
	LogLevel  slog.Level `default:"warn" help:"Least level that is logged: debug, info, warn or error."`
}

func (*devCmd) Help() string {
	return `Three servers, three chunkservers and a gateway, on 127.0.0.1. Ctrl-C stops them; a second one kills them. For example:

  localsnap dev --data /tmp/try --api-port 6000 --nbd-port 10900

The data stays, and so does the cluster: start it again on the same directory.`
}

// role is the cluster that the flags describe.
func (c *devCmd) role() *role.Dev {
	return &role.Dev{Dir: c.Data, APIPort: int(c.APIPort), NBDPort: int(c.NbdPort), Socket: c.NbdSocket, Version: version}
}

func (c *devCmd) Validate() error {
	if err := c.role().Validate(); err != nil {
		return fmt.Errorf("--api-port: %w", err)
	}
	return nil
}

func (c *devCmd) Run(ctx context.Context) error {
	began := time.Now()
	d := c.role()
	d.Log = newLog(os.Stderr, c.LogLevel)
	defer guardMemory(ctx, d.Log)()
	d.Ready = func() { fmt.Print(banner(time.Since(began), d.Present(), d.NBDPort, d.Socket)) }
	fmt.Printf("localsnap %s is starting, with its data under %s\n", version, c.Data)
	return choose(d.Run(ctx), address.Loopback(d.NBDPort), "--nbd-port", "--api-port")
}

// choose adds to an error that an address is in use by which flag to choose another one:
// that of the address at, or that of the others.
func choose(err error, at address.HostPort, flag, others string) error {
	var busy *role.InUseError
	if !errors.As(err, &busy) {
		return err
	}
	if busy.At != at {
		flag = others
	}
	return fmt.Errorf("%w %s", err, flag)
}

// banner says what listens where and what to do next.
func banner(took time.Duration, servers []address.Server, nbd int, socket string) string {
	var urls []string
	for _, s := range servers {
		urls = append(urls, "http://"+s.String())
	}
	return fmt.Sprintf(`ready after %v

  API   %s
  NBD   nbd://127.0.0.1:%d and socket %s
  page  %s, for your browser

Next, in another terminal, a volume of 1 GiB with something in it:

  curl '%s/SnapshotCloneService?Version=1.5&User=ann&Action=CreateFile&File=/test1&Size=1'
  head -c 64M /dev/urandom | nbdcopy --flush - nbd://127.0.0.1:%d//test1
  nbdinfo nbd://127.0.0.1:%d//test1

Ctrl-C stops everything.
`, took.Round(time.Millisecond), strings.Join(urls, " "), nbd, socket, urls[0], urls[0], nbd, nbd)
}
