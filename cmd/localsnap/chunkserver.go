package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/cmd/role"
)

type chunkserverCmd struct {
	Serve  chunkserverServe  `cmd:"" default:"withargs" help:"Run one chunkserver, which keeps copies of the data."`
	List   chunkserverList   `cmd:"" help:"List the chunkservers of a cluster, and how they are."`
	Drain  chunkserverDrain  `cmd:"" help:"Move all copies of a chunkserver to others."`
	Remove chunkserverRemove `cmd:"" help:"Forget a chunkserver that keeps no copies and does not run."`
}

func (*chunkserverCmd) Help() string {
	return "Without a command it runs one, as serve does: see localsnap chunkserver serve --help."
}

type chunkserverServe struct {
	Data     string           `required:"" placeholder:"DIR" help:"Directory for the chunks."`
	Listen   address.HostPort `required:"" placeholder:"HOST:PORT" help:"Where gateways and other chunkservers reach this one."`
	Servers  []address.Server `required:"" placeholder:"HOST:PORT" help:"Metadata servers, by the addresses at which users reach them."`
	Host     string           `placeholder:"NAME" help:"Name of this machine. Copies are kept on different ones. Default: the host of --listen."`
	Zone     string           `placeholder:"NAME" help:"Name of what this machine shares with others, such as a rack or a room. It counts when all chunkservers have one."`
	network  `embed:""`
	LogLevel slog.Level `default:"info" help:"Least level that is logged: debug, info, warn or error."`

	ScrubRate   bytesize.Bandwidth `default:"16M" placeholder:"SIZE" help:"Bytes per second that the scrubber reads to find corrupt blocks. Default: ${default}."`
	ScrubPeriod time.Duration      `default:"168h" placeholder:"DURATION" help:"Time from the start of one scrub to the start of the next. Default: ${default}."`

	exposed `embed:""`
}

func (*chunkserverServe) Help() string {
	return `A cluster needs three chunkservers, as all data is kept in three copies. For example:

  localsnap chunkserver --data ./c1 --listen 127.0.0.1:5585 --servers 127.0.0.1:5555,127.0.0.1:5556,127.0.0.1:5557

Chunkservers on one machine that listen at different hosts, as containers do, need the same --host, or copies that should be on different
machines may share this one.`
}

// role is the chunkserver that the flags describe.
func (c *chunkserverServe) role() *role.Chunkserver {
	return &role.Chunkserver{
		Dir: c.Data, Listen: c.Listen, Servers: c.Servers, Host: c.Host, Zone: c.Zone, Metrics: c.Metrics, Version: version,
		Store: store.Options{Stores: 1, ScrubBytes: int64(c.ScrubRate), ScrubPeriod: c.ScrubPeriod},
	}
}

func (c *chunkserverServe) Validate() error {
	if c.ScrubRate < 1<<20 || c.ScrubRate > 1<<40 {
		return fmt.Errorf("--scrub-rate %v is out of range: use 1M to 1T", c.ScrubRate)
	}
	if c.ScrubPeriod < time.Second {
		return fmt.Errorf("--scrub-period %v is too short: use at least 1s", c.ScrubPeriod)
	}
	return cmp.Or(c.role().Validate(), c.guard("--listen", c.Listen), c.guard("--servers", hostPorts(c.Servers)...), c.exposed.allowed(c.network))
}

func (c *chunkserverServe) Run(ctx context.Context) (err error) {
	s := c.role()
	s.Log = newLog(os.Stderr, c.LogLevel)
	if s.Identity, err = c.identity(identity.Chunkserver, c.Listen.Host, s.Log); err != nil {
		return err
	}
	defer guardMemory(ctx, s.Log)()
	s.Ready = func() { tellManager(ctx, s.Log) }
	return choose(s.Run(ctx), c.Metrics, "--metrics", "--listen")
}

type chunkserverList struct {
	access `embed:""`
}

func (*chunkserverList) Help() string {
	return `Copies are kept on different hosts, which are machines. One that is away is replaced after a while: others get its copies, if there are
any that can. For example:

  localsnap chunkserver list`
}

func (c *chunkserverList) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListChunkservers, client.ListChunkserversRequest{})
	if err != nil {
		return err
	}
	return a.show(reply.Chunkservers, func(w io.Writer) error {
		return table(w, "ID\tADDRESS\tHOST\tSTATE\tSEEN\tCOPYSETS\tPRIMARIES\tUSED\tFREE", len(reply.Chunkservers), func(i int) string {
			s := reply.Chunkservers[i]
			host, used, free := cmp.Or(s.Host, "-"), "-", "-"
			if s.Zone != "" {
				host += " in " + s.Zone
			}
			seen, unit := s.Away, time.Second
			if s.Connected {
				seen, unit = s.Silent, time.Millisecond
				used, free = bytesize.About(s.Used), bytesize.About(s.Free)
			}
			return fmt.Sprintf("%d\t%s\t%s\t%s\t%v ago\t%d\t%d\t%s\t%s",
				s.ID, s.Address, host, chunkserverState(s), lasting(seen, unit), s.Copysets, s.Primaries, used, free)
		})
	})
}

// lasting is a time that the API gives in microseconds.
func lasting(microseconds uint64, unit time.Duration) time.Duration {
	return (time.Duration(microseconds) * time.Microsecond).Round(unit)
}

func chunkserverState(s client.Chunkserver) string {
	state := "away"
	switch {
	case doctor.Silent(s):
		state = "silent"
	case s.Connected:
		state = "connected"
	case s.Unheard:
		state = "not heard yet"
	case s.Copysets > 0 && s.ReplacedIn > 0:
		state += fmt.Sprintf(", replaced in %v", lasting(s.ReplacedIn, time.Second))
	}
	if s.Full {
		state += ", full"
	}
	if s.Draining {
		state += ", draining"
	}
	if s.Awaited && !s.Connected {
		state += ", awaited"
	}
	return state
}

type chunkserverDrain struct {
	access `embed:""`

	ID     uint64 `arg:"" help:"The number of the chunkserver in localsnap chunkserver list."`
	Cancel bool   `help:"Stop moving: the chunkserver stays."`
}

func (*chunkserverDrain) Help() string {
	return `Every copyset of the chunkserver gets another member first, which is brought up to date; then the chunkserver leaves it. So there must
be a fourth one. I/O goes on. It is done when localsnap chunkserver list shows 0 copysets. For example:

  localsnap chunkserver drain 2`
}

func (c *chunkserverDrain) Run(ctx context.Context, a *access) error {
	err := tell(ctx, a, a.api.DrainChunkserver, client.DrainChunkserverRequest{ID: c.ID, Cancel: c.Cancel})
	if err != nil {
		return err
	}
	if c.Cancel {
		return a.say(struct{ ID uint64 }{c.ID}, "chunkserver %d stays", c.ID)
	}
	reply, err := get(ctx, a, a.api.ListChunkservers, client.ListChunkserversRequest{})
	if err != nil {
		return err
	}
	staying := 0
	for _, s := range reply.Chunkservers {
		if !s.Draining {
			staying++
		}
	}
	if staying < 3 {
		return a.say(struct{ ID uint64 }{c.ID}, "chunkserver %d keeps its copies until there are three others, of which there are %d: start another one", c.ID, staying)
	}
	return a.say(struct{ ID uint64 }{c.ID}, "the copies of chunkserver %d are being moved; localsnap chunkserver list shows how many are left", c.ID)
}

type chunkserverRemove struct {
	access `embed:""`

	ID   uint64 `arg:"" help:"The number of the chunkserver in localsnap chunkserver list."`
	Lost bool   `help:"After a restore: it will not come back. The latest copies are given up if only it has them."`
}

func (*chunkserverRemove) Help() string {
	return `A directory whose chunkserver was removed must not be used again. For example:

  localsnap chunkserver remove 2

After localsnap cluster restore copysets wait for every chunkserver that may have their latest copies. Then it is refused, and names them, unless
you say that the chunkserver is lost for good:

  localsnap chunkserver remove 2 --lost

If copysets still wait, somebody is missing whom the cluster does not know, such as a chunkserver that joined after the backup. Go on from the
best copies that are there:

  localsnap chunkserver remove 0 --lost`
}

func (c *chunkserverRemove) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.RemoveChunkserver, client.RemoveChunkserverRequest{ID: c.ID, Lost: c.Lost}); err != nil {
		return err
	}
	if c.ID == 0 {
		return a.say(struct{ ID uint64 }{c.ID}, "copysets go on from the copies that are there")
	}
	return a.say(struct{ ID uint64 }{c.ID}, "chunkserver %d is forgotten", c.ID)
}
