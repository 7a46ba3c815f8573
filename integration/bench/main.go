// Command bench measures the data path with fio and compares it with peers in the same run:
// qemu-nbd serving a plain file, three direct writes to the disk, and optionally Ceph RBD and
// Vitastor. Each job alternates between localsnap and the peer, and bench compares adjacent
// runs, because machine speed drifts.
//
// It also reports CPU time per operation, summed over the server processes and fio. fio is
// included because the Ceph and Vitastor clients run inside it and do the work of localsnap's
// gateway.
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"
)

func main() {
	var b bench
	binary := flag.String("binary", "bin/localsnap", "path of the localsnap binary")
	only := flag.String("only", "", "run the jobs whose name matches this regular `expression`")
	peers := flag.String("peers", "", "compare with the peers whose name matches this regular `expression`")
	flag.IntVar(&b.rounds, "rounds", 3, "number of runs per job and peer")
	flag.DurationVar(&b.span, "time", 4*time.Second, "duration of each run")
	flag.IntVar(&b.size, "size", 2, "size of the volumes in GiB")
	flag.BoolVar(&b.separate, "apart", false, "run each localsnap role in a separate process")
	flag.StringVar(&b.ceph, "ceph", "", "also compare with Ceph RBD, using this ceph.conf `file` of a running cluster with a pool named rbd")
	flag.StringVar(&b.vitastor, "vitastor", "", "also compare with Vitastor, using these fio `options` for an image of --size GiB; the image is overwritten")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := b.run(ctx, *binary, *only, *peers); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

// bench holds the options and state of one invocation.
type bench struct {
	rounds   int
	span     time.Duration
	size     int // GiB
	separate bool
	ceph     string // path of ceph.conf, if any
	table    *tabwriter.Writer

	vitastor string // fio's options, if any
}

func (b *bench) run(ctx context.Context, binary, only, onlyPeers string) error {
	match, err := regexp.Compile(only)
	if err != nil {
		return err
	}
	matchPeer, err := regexp.Compile(onlyPeers)
	if err != nil {
		return err
	}
	if binary, err = filepath.Abs(binary); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "localsnap-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	fmt.Fprintf(os.Stderr, "filling volumes of %d GiB; load average %s", b.size, load())
	us, err := startLocalsnap(ctx, binary, dir, b.size, b.separate)
	if err != nil {
		return err
	}
	defer us.stop()
	disk, err := newFloor(ctx, dir, us.image)
	if err != nil {
		return err
	}
	peers := []target{newQemu(dir, us.image, "writethrough"), newQemu(dir, us.image, "writeback"), disk}
	if b.ceph != "" {
		rbd, err := newRBD(ctx, b.ceph, us.image)
		if err != nil {
			return err
		}
		peers = append(peers, rbd)
	}
	if b.vitastor != "" {
		v, err := newVitastor(ctx, fmt.Sprintf("--size=%dg %s", b.size, b.vitastor))
		if err != nil {
			return err
		}
		peers = append(peers, v)
	}
	for _, p := range peers {
		defer p.stop()
	}

	b.table = tabwriter.NewWriter(os.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(b.table, "job\tlocalsnap\tp50\tp99\tCPU/op\tpeer\trate\tp50\tp99\tCPU/op\tratio\tgoals")
	defer b.table.Flush()
	for _, j := range jobs(b.span, b.size) {
		if !match.MatchString(j.name) {
			continue
		}
		for _, p := range peers {
			if goal, ok := j.goals[p.name()]; ok && matchPeer.MatchString(p.name()) {
				if err := b.compare(ctx, j, us, p, goal); err != nil {
					return fmt.Errorf("%s against %s: %w", j.name, p.name(), err)
				}
			}
		}
		if j.goal > 0 {
			if err := b.compare(ctx, j, us, plain{us}, j.goal); err != nil {
				return fmt.Errorf("%s: %w", j.name, err)
			}
		}
	}
	for _, c := range commands() {
		if match.MatchString(c.name) {
			if err := b.time(ctx, c, us); err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
		}
	}
	return nil
}

// compare runs a job alternately on localsnap and peer and prints one row.
func (b *bench) compare(ctx context.Context, j job, us *localsnap, peer target, goal float64) error {
	var ours, theirs []result
	var ratios []float64
	for range b.rounds {
		r, err := b.measure(ctx, j, us)
		if err != nil {
			return err
		}
		p, err := b.measure(ctx, j, peer)
		if err != nil {
			return err
		}
		ours, theirs = append(ours, r), append(theirs, p)
		ratios = append(ratios, r.rate/p.rate)
	}
	we, they, ratio := middle(ours), middle(theirs), median(ratios)
	goals := fmt.Sprintf("at least %.2f: %s", goal, verdict(ratio >= goal))
	if peer.name() == vitastor && j.beside == nil {
		goals += ", CPU/op no higher: " + verdict(we.cpu <= they.cpu)
	}
	if j.tail > 0 {
		goals += fmt.Sprintf(", p99 at most %.0f times p50: %s", j.tail, verdict(float64(we.p99) <= j.tail*float64(we.p50)))
	}
	fmt.Fprintf(b.table, "%s\t%s\t%s\t%s\t%.2f\t%s\n", j.name, we.summary(j), peer.name(), they.summary(j), ratio, goals)
	return b.table.Flush()
}

// measure runs a job once.
func (b *bench) measure(ctx context.Context, j job, t target) (result, error) {
	volume := "/vol"
	if _, itself := t.(plain); !itself && j.prepare != nil {
		var err error
		if volume, err = j.prepare(ctx, t); err != nil {
			return result{}, err
		}
	}
	where, err := t.open(ctx, volume)
	if err != nil {
		return result{}, err
	}
	if j.beside == nil {
		return runFio(ctx, t, append(where, j.args...))
	}
	stop := beside(ctx, slices.Concat(where, j.beside))
	r, err := runFio(ctx, t, slices.Concat(where, j.args))
	return r, cmp.Or(err, stop())
}

// time prints how long a command takes.
func (b *bench) time(ctx context.Context, c command, us *localsnap) error {
	took, err := c.run(ctx, us)
	if err != nil {
		return err
	}
	m := percentile(took, 0.5)
	fmt.Fprintf(b.table, "%s\t\t%v\t%v\t\t\t\t\t\t\t\tp50 at most %v: %s\n", c.name, m.Round(100*time.Microsecond),
		percentile(took, 0.99).Round(100*time.Microsecond), c.goal, verdict(m <= c.goal))
	return b.table.Flush()
}

func verdict(reached bool) string {
	if reached {
		return "met"
	}
	return "missed"
}

// load returns the system load averages.
func load() string {
	text, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return "unknown\n"
	}
	return strings.Join(strings.Fields(string(text))[:3], " ") + "\n"
}
