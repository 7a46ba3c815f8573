package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role"
)

const (
	defaultAPIPort = 5555
	defaultDevDir  = "./data"

	// bannerVolume is the volume of the banner's example. No example of the manual may use that name.
	bannerVolume = "/welcome"
)

type devCmd struct {
	Data      string     `default:"${devDir}" placeholder:"DIR" help:"Data directory of the cluster. Default: ${default}."`
	APIPort   uint16     `default:"${apiPort}" help:"API port of the first server. The next 32 ports are used too."`
	NbdPort   uint16     `default:"10809" help:"Port to listen on for NBD."`
	NbdSocket string     `placeholder:"PATH" help:"Unix socket to listen on for NBD. Default: nbd.sock in the data directory."`
	LogLevel  slog.Level `default:"warn" help:"Minimum log level: debug, info, warn or error."`
}

func (*devCmd) Help() string {
	return `Runs three servers, three chunkservers and a gateway on 127.0.0.1. Ctrl-C stops them, and a second Ctrl-C kills them. For example:

  localsnap dev --data /tmp/try --api-port 6000 --nbd-port 10900

The data persists: to resume the cluster, start it again with the same directory.`
}

// role returns the cluster that the flags describe.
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
	raiseTimerSlack()
	defer guardMemory(ctx, d.Log)()
	d.Ready = func() { fmt.Print(banner(time.Since(began), ownCommand(os.Args[0]), d.Present(), d.NBDPort, d.Socket)) }
	fmt.Printf("localsnap %s is starting, with its data under %s\n", version, c.Data)
	return choose(d.Run(ctx), address.Loopback(d.NBDPort), "--nbd-port", "--api-port")
}

// choose appends the name of the flag to change to an address-in-use error: flag if the address is
// at, and otherwise others.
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

// ownCommand returns the shell word that starts this program from any directory. invoked is the word that has started
// it. A word without a slash was found in PATH.
func ownCommand(invoked string) string {
	if path, err := filepath.Abs(invoked); err == nil && strings.Contains(invoked, "/") {
		invoked = path
	}
	return argument(invoked)
}

// banner returns the startup message with the addresses and first steps.
func banner(took time.Duration, command string, servers []address.Server, nbd int, socket string) string {
	var urls []string
	for _, s := range servers {
		urls = append(urls, "http://"+s.String())
	}
	export := fmt.Sprintf("nbd://127.0.0.1:%d/%s", nbd, bannerVolume)
	return fmt.Sprintf(`ready after %v

  API   %s
  NBD   nbd://127.0.0.1:%d and socket %s
  page  %s, for your browser

Next, in another terminal, create a 1 GiB volume and write to it:

  %s volume create %s 1G --servers %s
  head -c 64M /dev/urandom | nbdcopy --flush - %s
  nbdinfo %s

Ctrl-C stops everything.
`, took.Round(time.Millisecond), strings.Join(urls, " "), nbd, socket, urls[0], command, bannerVolume, servers[0], export, export)
}
