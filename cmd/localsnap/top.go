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
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/sleep"
)

// topPeriod is the refresh interval. It matches the gateways' reporting interval.
const topPeriod = time.Second

type topCmd struct {
	access `embed:""`

	Once bool `help:"Print one view and exit. This is the default when stdout is not a terminal."`
}

func (*topCmd) Help() string {
	return `Shows servers, pools, drives, open volumes, rebuilds and background tasks, with IOPS, throughput and latency.
Press q or Ctrl-C to quit. For example:

  localsnap top
  localsnap top --json`
}

func (c *topCmd) Run(ctx context.Context, a *access) error {
	observer := new(overview.Observer)
	now, err := a.overview(ctx, observer)
	if err != nil {
		return err
	}
	if isTerminal(a.out) && !c.Once && !a.JSON {
		a.watch(ctx, now, observer)
		return nil
	}
	if now.NeedsSecondLook() {
		if sleep.For(ctx, topPeriod+topPeriod/10) != nil {
			return nil
		}
		if now, err = a.overview(ctx, observer); err != nil {
			return err
		}
	}
	return a.show(now, func(w io.Writer) error { return printOverview(w, now) })
}

// watch redraws the view until the user quits or ctx is canceled.
func (a *access) watch(ctx context.Context, now *overview.Cluster, observer *overview.Observer) {
	keys := openKeys(os.Stdin)
	defer keys.close()
	fmt.Fprint(a.out, "\x1b[?1049h\x1b[?25l") // switch to the alternate screen and hide the cursor
	defer fmt.Fprint(a.out, "\x1b[?25h\x1b[?1049l")
	for stale := false; ; {
		screen(a.out, now, stale)
		if keys.quit(ctx, topPeriod) {
			return
		}
		limited, cancel := context.WithTimeout(ctx, 3*topPeriod)
		next, err := a.overview(limited, observer)
		cancel()
		stale = err != nil
		if !stale {
			now = next
		}
	}
}

// screen redraws the terminal, clipping the view to its size. stale adds a warning
// that the last refresh failed.
func screen(w io.Writer, now *overview.Cluster, stale bool) {
	var text strings.Builder
	if stale {
		fmt.Fprintf(&text, "NO ANSWER since %s. To diagnose, run: localsnap doctor\n\n", now.Time.Format(time.TimeOnly))
	}
	printOverview(&text, now)
	columns, rows := 80, 24
	if f, ok := w.(*os.File); ok {
		if size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ); err == nil && size.Col > 0 {
			columns, rows = int(size.Col), int(size.Row)
		}
	}
	lines := strings.Split(strings.TrimRight(text.String(), "\n"), "\n")
	if len(lines) > rows {
		lines = append(lines[:rows-1], "... "+english.Plural(len(lines)-rows+1, "more line", "")+": localsnap top --once shows all")
	}
	for i, line := range lines {
		lines[i] = truncate(line, columns)
	}
	fmt.Fprint(w, "\x1b[H"+strings.Join(lines, "\x1b[K\r\n")+"\x1b[K\x1b[J")
}

// overview fetches the current state of the cluster.
func (a *access) overview(ctx context.Context, o *overview.Observer) (now *overview.Cluster, err error) {
	err = a.ask(ctx, func(ctx context.Context) error {
		now, _, err = o.Look(ctx, a.api)
		return err
	})
	return now, err
}

// printOverview prints o as tables.
func printOverview(w io.Writer, o *overview.Cluster) error {
	var all overview.Rate
	for _, c := range o.Chunkservers {
		all = all.Plus(c.Rate)
	}
	fmt.Fprintf(w, "localsnap %s   %s   %.0f reads/s, %.0f writes/s\n\n", o.Time.Format(time.TimeOnly), replicaHealth(o), all.ReadsPerSecond, all.WritesPerSecond)

	if p := doctor.ProgressOf(o.Rebuild); p != nil {
		fmt.Fprintf(w, "%s  %s %d%%\n%s\n\n", p.What, bar(p.Percent, 20), p.Percent, p.Detail)
	}

	const rateHeader = "READS/S\tWRITES/S\tREAD/S\tWRITTEN/S"
	err := printServers(w, o.Servers)
	if len(o.Pools) > 0 {
		fmt.Fprintln(w)
		err = errors.Join(err, printPoolUsage(w, o.Pools))
	}
	fmt.Fprintln(w)
	err = errors.Join(err, table(w, "CHUNKSERVER\tADDRESS\tSTATE\tUSED\tFREE\t"+rateHeader+"\tDRIVE", len(o.Chunkservers), func(i int) row {
		c := o.Chunkservers[i]
		return slices.Concat(row{c.ID, c.Address, chunkserverState(c.Chunkserver), bytesize.About(c.Used), bytesize.About(c.Free)}, rateColumns(c.Rate), row{cmp.Or(c.Drive, "-")})
	}))
	fmt.Fprintln(w)
	err = errors.Join(err, table(w, "OPEN VOLUME\tMODE\tGATEWAY\t"+rateHeader+"\tNODE\tLATENCY\t99%", len(o.Attachments), func(i int) row {
		a := o.Attachments[i]
		name, mode := a.File, "write"
		if a.Snapshot != "" {
			name += "@" + a.Snapshot
		}
		if a.Readonly {
			mode = "read"
		}
		gateway := fmt.Sprintf("%.8s", a.Gateway)
		if !a.Connected {
			gateway += " (gone)"
		}
		return slices.Concat(row{name, mode, gateway}, rateColumns(a.Rate), row{cmp.Or(a.Node, "-")}, latencyColumns(a.Latency))
	}))
	if len(o.Jobs) == 0 {
		return err
	}
	fmt.Fprintln(w)
	return errors.Join(err, table(w, "JOB\tOF\tPROGRESS", len(o.Jobs), func(i int) row {
		j := o.Jobs[i]
		return row{j.Job, j.Of, fmt.Sprintf("%s %d%%", bar(j.Percent, 20), j.Percent)}
	}))
}

// printPoolUsage prints the health and capacity of pools. Sizes count one replica.
func printPoolUsage(w io.Writer, pools []client.Pool) error {
	return table(w, "POOL\tHEALTH\tREPLICAS\tPROVISIONED\tUSED\tFREE", len(pools), func(i int) row {
		p := pools[i]
		return row{p.Name, p.Health, p.Replicas, bytesize.About(p.Promised), poolUsed(p), bytesize.About(p.Free)}
	})
}

// rateColumns formats r as the columns named in rateHeader.
func rateColumns(r overview.Rate) row {
	return row{
		fmt.Sprintf("%.0f", r.ReadsPerSecond), fmt.Sprintf("%.0f", r.WritesPerSecond),
		bytesize.About(uint64(r.ReadBytesPerSecond)), bytesize.About(uint64(r.WrittenBytesPerSecond)),
	}
}

// latencyColumns formats the mean and the 99th percentile of a latency, which may be nil.
func latencyColumns(l *overview.Latency) row {
	if l == nil {
		return row{"-", "-"}
	}
	return row{latency.Text(l.Mean), latency.Text(l.P99)}
}

// replicaHealth summarizes the state of all copysets.
func replicaHealth(c *overview.Cluster) string {
	if c.Degraded == 0 {
		return "all replicas in sync"
	}
	return c.DegradedShare() + " of the data degraded"
}
