package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/node/memory"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/bytesize"
)

type chunkserverCmd struct {
	Serve  chunkserverServe  `cmd:"" default:"withargs" help:"Run a chunkserver, which stores replicas of volume data."`
	List   chunkserverList   `cmd:"" help:"List chunkservers with their state and capacity."`
	Drain  chunkserverDrain  `cmd:"" help:"Move all replicas off a chunkserver."`
	Limit  chunkserverLimit  `cmd:"" help:"Limit the rate of rebuilds and rebalancing."`
	Remove chunkserverRemove `cmd:"" help:"Remove a stopped chunkserver that holds no replicas."`
}

func (*chunkserverCmd) Help() string {
	return "The default subcommand is serve: see localsnap chunkserver serve --help."
}

type chunkserverServe struct {
	Data     string           `required:"" placeholder:"DIR" help:"Data directory."`
	Listen   address.HostPort `required:"" placeholder:"HOST:PORT" help:"Address at which gateways and other chunkservers reach this chunkserver."`
	Servers  []address.Server `required:"" placeholder:"HOST:PORT" help:"API addresses of the metadata servers, comma-separated."`
	network  `embed:""`
	LogLevel slog.Level `default:"info" help:"Minimum log level: debug, info, warn or error."`

	chunkserverSettings `embed:""`
	exposed             `embed:""`
}

// chunkserverSettings holds the flags that localsnap chunkserver and localsnap node share.
type chunkserverSettings struct {
	Host  string `placeholder:"NAME" help:"Name of this machine. Replicas are placed on different machines. Default: the host of its address."`
	Zone  string `mayBeEmpty:"" placeholder:"NAME" help:"Failure domain of this machine, such as a rack. Takes effect once every chunkserver has a zone."`
	Class string `placeholder:"NAME" help:"Kind of disk, such as ssd or hdd. Only pools of this class use the chunkserver. Default: the class named default."`

	CacheSize   bytesize.Bytes     `placeholder:"SIZE" help:"Memory for the index and buffered writes of each data directory. Default: 1/32 of the machine's memory. All directories together get at most 1/4 of it, or of the cgroup's limit."`
	ScrubRate   bytesize.Bandwidth `placeholder:"RATE" help:"Rate at which the scrubber reads to find corrupt blocks. Default: 16M, or more if a scrub would take over half its period."`
	ScrubPeriod time.Duration      `default:"168h" placeholder:"DURATION" help:"Time from the start of one scrub to the start of the next. Default: ${default}."`
}

func (*chunkserverServe) Help() string {
	return `This runs the role in a process of its own. On a node, use localsnap drive add instead.

A pool needs a chunkserver of its class for each replica, which by default means three. For example:

  localsnap chunkserver --data ./c1 --listen 127.0.0.1:5585 --servers 127.0.0.1:5555,127.0.0.1:5556,127.0.0.1:5557

Chunkservers that share a machine but listen on different hosts, as containers do, need the same --host.
Otherwise several replicas of a chunk may be placed on that machine.`
}

// role returns the chunkserver configured by the flags.
func (c *chunkserverServe) role() *role.Chunkserver {
	s := c.chunkserver(1)
	s.Dir, s.Listen, s.Servers, s.Metrics = c.Data, c.Listen, c.Servers, c.Metrics
	return s
}

// chunkserver returns a chunkserver with these settings, for a process that runs the given number.
func (c *chunkserverSettings) chunkserver(stores int) *role.Chunkserver {
	cache := cmp.Or(int64(c.CacheSize), memory.DefaultCache(stores))
	return &role.Chunkserver{
		Host: c.Host, Zone: c.Zone, Class: c.Class, Version: version,
		Store: store.Options{CacheBytes: cache, ScrubBytes: int64(c.ScrubRate), ScrubPeriod: c.ScrubPeriod, Progress: startProgress()},
	}
}

func (c *chunkserverSettings) check() error {
	if c.CacheSize != 0 && (c.CacheSize < memory.MinCache || c.CacheSize > 1<<40) {
		return fmt.Errorf("--cache-size %v is out of range: use %v to 1T", c.CacheSize, bytesize.Bytes(memory.MinCache))
	}
	if c.ScrubRate != 0 && (c.ScrubRate < 1<<20 || c.ScrubRate > 1<<40) {
		return fmt.Errorf("--scrub-rate %v is out of range: use 1M to 1T", c.ScrubRate)
	}
	if c.ScrubPeriod < time.Second {
		return fmt.Errorf("--scrub-period %v is too short: use at least 1s", c.ScrubPeriod)
	}
	return nil
}

func (c *chunkserverServe) Validate() error {
	return cmp.Or(c.check(), c.role().Validate(), c.guard("--listen", c.Listen), c.guard("--servers", hostPorts(c.Servers)...), c.exposed.allowed(c.network))
}

func (c *chunkserverServe) Run(ctx context.Context) (err error) {
	s := c.role()
	s.Log = newLog(os.Stderr, c.LogLevel)
	if s.Identity, err = c.identity(identity.Chunkserver, c.Listen.Host, s.Log); err != nil {
		return err
	}
	raiseTimerSlack()
	defer guardMemory(ctx, s.Log)()
	var ready atomic.Bool // a store is created only in an empty directory
	defer rememberHostsOnce(ready.Load, c.Data, c.Servers, s.Log)()
	s.Ready = func() {
		ready.Store(true)
		notifyReady(ctx, s.Log)
	}
	return choose(s.Run(ctx), c.Metrics, "--metrics", "--listen")
}

type chunkserverList struct {
	access `embed:""`
}

func (*chunkserverList) Help() string {
	return `HOST is the machine used for replica placement. If a chunkserver stays down (state "away"), its replicas
are rebuilt on other chunkservers, provided that one can take them. For example:

  localsnap chunkserver list`
}

func (c *chunkserverList) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListChunkservers, client.ListChunkserversRequest{})
	if err != nil {
		return err
	}
	return a.show(reply.Chunkservers, func(w io.Writer) error {
		return table(w, "ID\tADDRESS\tHOST\tSTATE\tSEEN\tCOPYSETS\tPRIMARIES\tUSED\tFREE\tCLASS", len(reply.Chunkservers), func(i int) row {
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
			return row{s.ID, s.Address, host, chunkserverState(s), fmt.Sprint(lasting(seen, unit), " ago"), s.Copysets, s.Primaries, used, free, cmp.Or(s.Class, fsm.DefaultClass)}
		})
	})
}

// lasting converts an API duration in microseconds and rounds it to unit.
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
	if s.OutOfSpace() {
		state += ", full"
	}
	if s.Latency > 0 {
		state += ", slow"
	} else if s.ReadLatency > 0 {
		state += ", slow reads"
	}
	if s.Draining {
		state += ", draining"
	}
	if s.Converting {
		state += fmt.Sprintf(", converting %d%%", int(100*s.Converted))
	} else if s.Outdated {
		state += ", awaits conversion"
	}
	if s.Awaited && !s.Connected {
		state += ", awaited"
	}
	return state
}

type chunkserverDrain struct {
	access `embed:""`

	ID      uint64 `arg:"" help:"Chunkserver ID from localsnap chunkserver list."`
	Confirm bool   `help:"Continue although the chunkserver may have the last copy of data that is unreadable on the others."`
	Cancel  bool   `help:"Cancel the drain and keep the chunkserver in service."`
}

func (*chunkserverDrain) Help() string {
	return `Each copyset syncs a new replica before it drops the old one, so draining needs a spare chunkserver of the same class.
I/O continues. The drain is complete when localsnap chunkserver list shows 0 copysets. For a drive of a node, use
localsnap drive remove instead. For example:

  localsnap chunkserver drain 2`
}

func (c *chunkserverDrain) Run(ctx context.Context, a *access) error {
	last := removal{
		DiscardLastCopiesRequest: client.DiscardLastCopiesRequest{ID: c.ID, Confirm: c.Confirm},
		what:                     fmt.Sprintf("draining chunkserver %d", c.ID), command: fmt.Sprintf("chunkserver drain %d", c.ID),
	}
	if !c.Cancel {
		if err := last.check(ctx, a); err != nil {
			return err
		}
	}
	err := tell(ctx, a, a.api.DrainChunkserver, client.DrainChunkserverRequest{ID: c.ID, Cancel: c.Cancel})
	if err != nil {
		return err
	}
	if c.Cancel {
		return a.say(struct{ ID uint64 }{c.ID}, "canceled the drain of chunkserver %d", c.ID)
	}
	reply, err := get(ctx, a, a.api.ListChunkservers, client.ListChunkserversRequest{})
	if err != nil {
		return err
	}
	pools, err := a.pools(ctx)
	if err != nil {
		return err
	}
	if needed, staying := drainNeeds(c.ID, reply.Chunkservers, pools); staying < needed {
		return a.say(struct{ ID uint64 }{c.ID}, "draining chunkserver %d needs %s of its class, but finds %d: start another one",
			c.ID, english.Plural(needed, "other chunkserver", ""), staying)
	}
	return a.say(struct{ ID uint64 }{c.ID}, "draining chunkserver %d; localsnap chunkserver list shows the remaining copysets", c.ID)
}

// drainNeeds returns how many chunkservers the pools in the class of chunkserver id need, and how
// many of that class are not draining.
func drainNeeds(id uint64, chunkservers []client.Chunkserver, pools []client.Pool) (needed, staying int) {
	var class string
	for _, s := range chunkservers {
		if s.ID == id {
			class = s.Class
		}
	}
	for _, s := range chunkservers {
		if s.Class == class && !s.Draining {
			staying++
		}
	}
	for _, p := range pools {
		if p.Class == class {
			needed = max(needed, p.Replicas)
		}
	}
	return needed, staying
}

type chunkserverRemove struct {
	access `embed:""`

	ID   uint64 `arg:"" help:"Chunkserver ID from localsnap chunkserver list, or 0 with --lost for all unknown chunkservers."`
	Lost bool   `help:"After a cluster restore, declare the chunkserver permanently lost. Writes that only it holds are lost."`
	Pool string `placeholder:"NAME" help:"With ID 0 and --lost, let only this pool continue."`
}

func (*chunkserverRemove) Help() string {
	return `For a drive of a node, use localsnap drive remove instead. Do not reuse the data directory of a removed chunkserver. For example:

  localsnap chunkserver remove 2

After localsnap cluster restore, copysets wait for every chunkserver that may hold their latest replicas.
Removing such a chunkserver fails, and lists those copysets, unless you declare it permanently lost:

  localsnap chunkserver remove 2 --lost

If copysets still wait, the missing chunkserver is unknown to the cluster, for example because it joined
after the backup. To continue from the best available replicas:

  localsnap chunkserver remove 0 --lost`
}

func (c *chunkserverRemove) Validate() error {
	if c.Pool != "" && (c.ID != 0 || !c.Lost) {
		return errors.New("--pool requires the ID 0 and --lost")
	}
	return nil
}

func (c *chunkserverRemove) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.RemoveChunkserver, client.RemoveChunkserverRequest{ID: c.ID, Lost: c.Lost, Pool: c.Pool}); err != nil {
		return err
	}
	if c.ID == 0 {
		return a.say(struct{ ID uint64 }{c.ID}, "copysets continue from the available replicas")
	}
	return a.say(struct{ ID uint64 }{c.ID}, "removed chunkserver %d", c.ID)
}
