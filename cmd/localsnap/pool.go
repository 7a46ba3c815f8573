package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/bytesize"
)

type poolCmd struct {
	access `embed:""`

	Create poolCreate `cmd:"" help:"Create a pool."`
	List   poolList   `cmd:"" help:"List pools with their capacity and health."`
	Set    poolSet    `cmd:"" help:"Change the class or replica count of a pool."`
	Delete poolDelete `cmd:"" help:"Delete a pool that has no volumes."`
}

type poolCreate struct {
	Name     string `arg:"" help:"Name of the pool."`
	Class    string `placeholder:"NAME" help:"Class of the drives that store it. Default: those without a class."`
	Replicas uint8  `default:"3" placeholder:"N" help:"Number of replicas: 1, 2 or 3. Default: ${default}."`
}

func (*poolCreate) Help() string {
	return `The class needs a running drive for each replica; see localsnap drive add --class. Pools of one
class share its drives. With one replica, the loss of any drive damages every volume of the pool. For example:

  localsnap pool create fast --class ssd
  localsnap volume create /db 10G --pool fast`
}

func (c *poolCreate) Validate() error { return checkReplicas(&c.Replicas) }

// checkReplicas validates the value of --replicas, if there is one.
func checkReplicas(n *uint8) error {
	if n != nil && (*n < 1 || *n > fsm.MaxReplicas) {
		return fmt.Errorf("--replicas %d is out of range: use 1 to %d", *n, fsm.MaxReplicas)
	}
	return nil
}

func (c *poolCreate) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.CreatePool, client.CreatePoolRequest{Name: c.Name, Class: c.Class, Replicas: uint64(c.Replicas)}); err != nil {
		return err
	}
	p, err := a.pool(ctx, c.Name)
	if err != nil {
		return err
	}
	return a.say(p, "created pool %s: %s", p.Name, poolSettings(p))
}

// pools returns all pools.
func (a *access) pools(ctx context.Context) ([]client.Pool, error) {
	reply, err := get(ctx, a, a.api.ListPools, client.ListPoolsRequest{})
	return reply.Pools, err
}

// pool returns the state of one pool.
func (a *access) pool(ctx context.Context, name string) (client.Pool, error) {
	reply, err := get(ctx, a, a.api.ListPools, client.ListPoolsRequest{})
	if err != nil {
		return client.Pool{}, err
	}
	i := slices.IndexFunc(reply.Pools, func(p client.Pool) bool { return p.Name == name })
	if i < 0 {
		return client.Pool{}, &client.Error{Code: client.NotExist, Message: client.NotExist.Message(), Detail: fmt.Sprintf("pool %q does not exist: localsnap pool list shows the pools", name)}
	}
	return reply.Pools[i], nil
}

func poolSettings(p client.Pool) string {
	return english.Plural(p.Replicas, "replica", "") + " on class " + cmp.Or(p.Class, fsm.DefaultClass)
}

type poolList struct{}

func (*poolList) Help() string {
	return `USED and FREE count one replica. FREE is what new volumes can store before the first drive reaches its margin, and
pools of one class compete for it. Only administrators see all columns. For example:

  localsnap pool list`
}

func (c *poolList) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListPools, client.ListPoolsRequest{})
	if err != nil {
		return err
	}
	return a.show(reply.Pools, func(w io.Writer) error {
		defer a.printPoolFindings(ctx)
		return table(w, "POOL\tCLASS\tREPLICAS\tCHUNKSERVERS\tCOPYSETS\tUSED\tFREE\tHEALTH", len(reply.Pools), func(i int) row {
			p, details := reply.Pools[i], row{"-", "-", "-"}
			if p.Chunkservers+p.Copysets > 0 {
				details = row{p.Chunkservers, p.Copysets, poolUsed(p)}
			}
			return slices.Concat(row{p.Name, cmp.Or(p.Class, fsm.DefaultClass), p.Replicas}, details, row{bytesize.About(p.Free), poolState(p)})
		})
	})
}

// printPoolFindings prints doctor's problems and warnings, which explain the health of the pools. They go
// to the standard error, so that the table stays parsable. It prints nothing unless the caller is an
// administrator.
func (a *access) printPoolFindings(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, examineTime)
	defer cancel()
	e := overview.Ask(ctx, a.api)
	if e.Refusal != nil {
		return
	}
	for _, f := range doctor.Judge(e) {
		if f.Severity != doctor.Note && f.ConcernsPools() {
			fmt.Fprintf(a.err, "%s: %s\n", f.Severity, plain(f.What))
		}
	}
}

// poolUsed returns the space used in a pool, or "-" if that is unknown.
func poolUsed(p client.Pool) string {
	if p.Unmeasured {
		return "-"
	}
	return bytesize.About(p.Used)
}

// poolState returns the health of a pool, and what is in progress there.
func poolState(p client.Pool) string {
	state := []string{string(p.Health)}
	if p.Moving > 0 {
		state = append(state, doctor.Percent(p.Moving, p.Copysets)+" to move")
	}
	if p.Narrowed {
		state = append(state, "class too narrow")
	}
	if p.Unconfirmed {
		state = append(state, "unconfirmed")
	}
	return strings.Join(state, ", ")
}

type poolSet struct {
	Name     string `arg:"" help:"Name of the pool."`
	Class    string `placeholder:"NAME" help:"New class, or default for the drives without one."`
	Replicas *uint8 `placeholder:"N" help:"New number of replicas: 1, 2 or 3."`
	Confirm  bool   `help:"Permit the removal of replicas: lower the count, move to a class on fewer machines or zones, apply the settings that a cluster restore brought back, or discard the last copy of unreadable data."`

	Wait        bool          `short:"w" help:"Wait until all replicas are in place, and show progress."`
	GiveUpAfter time.Duration `default:"1h" placeholder:"DURATION" help:"With --wait, exit with code 1 after this long without progress. Default: ${default}."`
}

func (*poolSet) Help() string {
	return `Volumes stay in use. Each new replica is in sync before an old one is deleted. For example:

  localsnap pool set archive --class hdd --wait
  localsnap pool set scratch --replicas 1 --confirm

A new cluster waits for three drives without a class. To start with fewer, or with a class:

  localsnap pool set default --replicas 2`
}

func (c *poolSet) Validate() error {
	if c.Class == "" && c.Replicas == nil && !c.Confirm && !c.Wait {
		return errors.New("nothing to change: specify --class, --replicas or --confirm")
	}
	return checkReplicas(c.Replicas)
}

func (c *poolSet) Run(ctx context.Context, a *access) error {
	request := client.SetPoolRequest{Name: c.Name, Class: c.Class, Confirm: c.Confirm}
	p, err := a.pool(ctx, c.Name)
	if err != nil {
		return err
	}
	lowers := c.Replicas != nil && int(*c.Replicas) < p.Replicas
	if lowers || c.Class != "" || c.Confirm && (c.Replicas == nil || int(*c.Replicas) == p.Replicas) {
		if err := c.removal().check(ctx, a); err != nil {
			return err
		}
	}
	if c.Replicas != nil {
		request.Replicas = uint64(*c.Replicas)
		if lowers && p.Copysets > 0 && !c.Confirm {
			if err := a.confirmLowering(ctx, p, *c.Replicas); err != nil {
				return err
			}
			request.Confirm = true
		}
	}
	if err := tell(ctx, a, a.api.SetPool, request); err != nil {
		return err
	}
	if c.Wait {
		if err := c.wait(ctx, a); err != nil {
			return err
		}
	}
	if p, err = a.pool(ctx, c.Name); err != nil {
		return err
	}
	if left := unplaced(p); left > 0 {
		return a.say(p, "pool %s has %s; %s of its data is still to be changed: see localsnap pool list", p.Name, poolSettings(p), doctor.Percent(left, p.Copysets))
	}
	return a.say(p, "pool %s has %s", p.Name, poolSettings(p))
}

// removal describes the replicas that the change removes.
func (c *poolSet) removal() removal {
	command := "pool set " + argument(c.Name)
	if c.Class != "" {
		command += " --class " + argument(c.Class)
	}
	if c.Replicas != nil {
		command += fmt.Sprint(" --replicas ", *c.Replicas)
	}
	return removal{DiscardLastCopiesRequest: client.DiscardLastCopiesRequest{Pool: c.Name, Confirm: c.Confirm}, what: "the change of pool " + c.Name, command: command}
}

// confirmLowering asks on a terminal whether to delete replicas, and fails elsewhere.
func (a *access) confirmLowering(ctx context.Context, p client.Pool, replicas uint8) error {
	effect := fmt.Sprintf("going from %d to %s deletes replicas of every volume in pool %s", p.Replicas, english.Plural(int(replicas), "replica", ""), p.Name)
	if !isTerminal(os.Stdin) || !isTerminal(a.err) {
		return fmt.Errorf("%s: add --confirm", effect)
	}
	fmt.Fprintln(a.err, "warning:", effect)
	return confirm(ctx, os.Stdin, a.err, "Continue?")
}

// unplaced returns the number of a pool's copysets whose replicas do not match its settings.
func unplaced(p client.Pool) int { return p.Waiting + p.Unavailable + p.Degraded + p.Moving }

// wait returns when all copysets of the pool match its settings.
func (c *poolSet) wait(ctx context.Context, a *access) error {
	before, changed := -1, time.Now()
	return a.follow(ctx, "change of pool "+c.Name, "pool list", func(ctx context.Context) (percent int, done bool, err error) {
		p, err := a.pool(ctx, c.Name)
		if err != nil {
			return 0, false, err
		}
		if p.Narrowed {
			return 0, false, fmt.Errorf("replicas of pool %s do not move, because its class spans too few machines or zones: run localsnap doctor", c.Name)
		}
		left := unplaced(p)
		if left != before {
			before, changed = left, time.Now()
		}
		if err := c.removal().checkStopped(ctx, a); err != nil {
			return 0, false, err
		}
		done = left == 0 && p.Copysets > 0
		if !done && time.Since(changed) >= c.GiveUpAfter {
			return 0, false, fmt.Errorf("no progress in pool %s for %v: run localsnap doctor", c.Name, c.GiveUpAfter)
		}
		return 100 * (p.Copysets - left) / max(1, p.Copysets), done, nil
	})
}

type poolDelete struct {
	Name string `arg:"" help:"Name of the pool."`
}

func (*poolDelete) Help() string {
	return `Delete the pool's volumes first, also from /RecycleBin. The default pool cannot be deleted. For example:

  localsnap pool delete scratch`
}

func (c *poolDelete) Run(ctx context.Context, a *access) error {
	if _, err := a.pool(ctx, c.Name); err != nil {
		return err
	}
	if err := tell(ctx, a, a.api.DeletePool, client.DeletePoolRequest{Name: c.Name}); err != nil {
		return err
	}
	return a.say(struct{ Name string }{c.Name}, "deleted pool %s", c.Name)
}

type copysetDiscard struct {
	Confirm bool `help:"Delete the replicas. Without this flag, only list the copysets."`
}

func (*copysetDiscard) Help() string {
	return `Copysets that were created after a metadata backup are unknown to a cluster restored from it. Their volumes
cannot be opened, but their replicas are kept in case a newer backup turns up. To free that space:

  localsnap copyset discard --confirm`
}

func (c *copysetDiscard) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListPools, client.ListPoolsRequest{})
	if err != nil {
		return err
	}
	var ranges []string
	for _, r := range reply.Unknown {
		ranges = append(ranges, r.String())
	}
	if len(ranges) > 0 && !c.Confirm {
		return fmt.Errorf("copysets %s are unknown, and may hold volumes created after the restored backup: add --confirm to delete their replicas", strings.Join(ranges, ", "))
	}
	if c.Confirm {
		if err := tell(ctx, a, a.api.DiscardCopysets, client.DiscardCopysetsRequest{}); err != nil {
			return err
		}
	}
	result := struct{ Discarded []client.CopysetRange }{reply.Unknown}
	if len(ranges) == 0 {
		return a.say(result, "there are no unknown copysets")
	}
	return a.say(result, "discarded copysets %s", strings.Join(ranges, ", "))
}
