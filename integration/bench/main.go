// Command bench measures deployed clusters with fio. Each machine is a network namespace, whose link
// is either unshaped or limited to 1 GbE. Volumes are filled, and the page cache is cold. It needs root.
// The replicas are on the machine's own disk, or on models of hard disks and consumer SSDs.
//
// For each setup it starts a cluster and its peers, such as an earlier release or Vitastor. Each job
// alternates between them, and bench compares the runs of one round, because machine speed drifts.
//
// CPU time is that of the whole machine, which must be otherwise idle. It thus includes the kernel's
// network stack, and fio, inside which the Ceph and Vitastor clients do the work of localsnap's gateway.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/integration/internal/modeldrive"
)

func main() {
	modeldrive.ServeIfChild()
	relayIfChild()
	var b bench
	var names []string
	for _, s := range setups {
		names = append(names, s.name)
	}
	flag.StringVar(&b.binary, "binary", "bin/localsnap", "path of the localsnap binary")
	flag.Func("baseline", "also run this `binary`, such as the previous release, in each setup; may be repeated", func(path string) error {
		b.baselines = append(b.baselines, path)
		return nil
	})
	selected := flag.String("setups", "three,three-1gbe,three-1gbe-tls,five-1gbe,witness-1gbe,balancer,hdd,ssd,hdd-xfs-tls,ssd-xfs-tls,hdd-journal-ssd,hdd-journal-plp,ssd-journal-plp", "comma-separated `list` out of "+strings.Join(names, ", "))
	flag.TextVar(&b.only, "only", regexp.MustCompile(""), "run the jobs whose name matches this regular `expression`")
	flag.IntVar(&b.rounds, "rounds", 3, "number of runs per job and system")
	flag.DurationVar(&b.span, "time", 8*time.Second, "duration of each run")
	gib := flag.Float64("size", 4, "filled size of the volumes in GiB")
	flag.StringVar(&b.cache, "cache", "", "the nodes' --cache-size; a small `size` gives a volume the index misses of a larger one")
	flag.IntVar(&b.rpm, "rpm", 7200, "revolutions per minute of the model hard disks")
	flag.DurationVar(&b.flush, "flush", 2*time.Millisecond, "mean duration of a flush of the model SSDs")
	flag.StringVar(&b.goCache, "gocache", "bin/bench-gocache", "`directory` in which the setup ci builds its Go cache, and finds it in later runs")
	flag.StringVar(&b.keep, "keep", "", "`directory` in which the setup ci keeps its cluster, with the images and archives, for later runs")
	flag.BoolVar(&b.floor, "disk", false, "also compare writes with the disk itself")
	flag.StringVar(&b.ceph, "ceph", "", "also compare with Ceph RBD, using this ceph.conf `file` of a running cluster with a pool named rbd")
	flag.StringVar(&b.vitastor, "vitastor", "", "also compare with Vitastor, using these fio `options` for an image of --size GiB; the image is overwritten")
	flag.Parse()
	b.size = int(*gib*512) * 2
	for name := range strings.SplitSeq(*selected, ",") {
		i := slices.Index(names, name)
		if i < 0 {
			fmt.Fprintf(os.Stderr, "bench: unknown setup %q: choose from %s\n", name, strings.Join(names, ", "))
			os.Exit(2)
		}
		b.setups = append(b.setups, setups[i])
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGPIPE)
	defer stop()
	if err := b.run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

// bench holds the options and state of one invocation.
type bench struct {
	binary    string
	baselines []string
	setups    []setup
	only      regexp.Regexp
	rounds    int
	span      time.Duration
	size      int // MiB
	cache     string
	rpm       int
	flush     time.Duration
	goCache   string
	keep      string
	floor     bool
	ceph      string // path of ceph.conf, if any
	vitastor  string // fio's options, if any

	dir string

	// The selected rows of the current setup.
	jobs     []job
	commands []command
	ciRows   []ciRow // of the setup "ci"
}

// system is a target with the name of its rows.
type system struct {
	name string
	target
}

// rows returns the jobs and commands of a setup that -only selects.
func (b *bench) rows(s setup) ([]job, []command) {
	allJobs, allCommands := jobs(b.size), commands()
	if s.medium != "" {
		allJobs, allCommands = modelJobs(), nil
	}
	if s.balancer {
		allJobs, allCommands = slices.DeleteFunc(allJobs, func(j job) bool { return !frontDoor{}.supports(j) }), nil
	}
	if s.clones {
		allJobs, allCommands = cloneJobs(), nil
	}
	if s.journal != "" { // the new drive would have no journal device
		allJobs = slices.DeleteFunc(allJobs, func(j job) bool { return j.rebuild })
	}
	return slices.DeleteFunc(allJobs, func(j job) bool { return !b.only.MatchString(j.name) }),
		slices.DeleteFunc(allCommands, func(c command) bool { return !b.only.MatchString(c.name) })
}

func (b *bench) run(ctx context.Context) (err error) {
	b.ciRows = b.selectCIRows()
	b.setups = slices.DeleteFunc(b.setups, func(s setup) bool {
		if s.ci {
			return len(b.ciRows) == 0
		}
		jobs, commands := b.rows(s)
		return len(jobs)+len(commands) == 0
	})
	switch {
	case os.Geteuid() != 0:
		return errors.New("run this as root: it creates network namespaces")
	case b.size < 16 || b.rounds < 1 || b.span < time.Millisecond || b.rpm < 1 || b.flush <= 0:
		return errors.New("-size, -rounds, -time, -rpm or -flush is too small")
	case len(b.setups) == 0:
		return fmt.Errorf("no job matches -only %q", &b.only)
	}
	if b.dir, err = os.MkdirTemp("", "localsnap-bench-"); err != nil {
		return err
	}
	defer os.RemoveAll(b.dir)
	fmt.Printf("volumes of %d MiB in %s; medians of %d runs of %v; load average %s\n", b.size, b.dir, b.rounds, b.span, load())
	for _, s := range b.setups {
		if err := b.runSetup(ctx, s); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	return nil
}

// runSetup prints the table of a setup.
func (b *bench) runSetup(ctx context.Context, s setup) error {
	if s.ci {
		return b.runCI(ctx, s)
	}

	b.jobs, b.commands = b.rows(s)
	if s.clones {
		return b.runClones(ctx, s)
	}

	systems, err := b.start(ctx, s)
	defer func() {
		for _, system := range systems {
			system.stop()
		}
	}()
	if err != nil {
		return err
	}
	printHeader(s)
	for _, j := range b.jobs {
		if err := b.runJob(ctx, s, j, systems); err != nil {
			return fmt.Errorf("%s: %w", j.name, err)
		}
	}
	for _, c := range b.commands {
		took, err := c.run(ctx, systems[0].target.(*localsnap))
		if err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		printCommand(c, took)
	}
	return nil
}

// runJob prints the rows of a job, for the systems that can run it.
func (b *bench) runJob(ctx context.Context, s setup, j job, systems []system) error {
	able := slices.DeleteFunc(slices.Clone(systems), func(s system) bool {
		_, ours := s.target.(*localsnap)
		return !s.supports(j) || !ours && (j.fresh || j.rebuild || j.hasNeighbor())
	})
	if j.hasNeighbor() {
		runs, err := alternate(b.rounds, able, func(t target) (sharing, error) { return b.measureSharing(ctx, j, t.(*localsnap)) })
		if err == nil {
			printSharing(j, able, runs)
		}
		return err
	}
	if j.volume != nil {
		able = append(able, system{"plain volume", plain{systems[0].target.(*localsnap)}})
	}
	runs, err := alternate(b.rounds, able, func(t target) (result, error) { return b.measure(ctx, j, t) })
	if err == nil {
		printJob(s, j, able, runs)
	}
	return err
}

// start starts and fills all systems at once. The first is the cluster of b.binary. The caller must stop
// them, even after an error.
func (b *bench) start(ctx context.Context, s setup) ([]system, error) {
	if s.balancer {
		return b.startBalanced(ctx, s)
	}

	var names []string
	var starts []func() (target, error)
	add := func(name string, start func() (target, error)) {
		names, starts = append(names, name), append(starts, start)
	}
	for i, binary := range append([]string{b.binary}, b.baselines...) {
		s := s
		if i > 0 { // a baseline shows the drives alone
			s.journal = ""
		}
		add(filepath.Base(binary), func() (target, error) { return b.startLocalsnap(ctx, s, binary) })
	}
	if b.vitastor != "" {
		add("Vitastor", func() (target, error) { return newVitastor(ctx, b.vitastor, b.size) })
	}
	if b.ceph != "" {
		add("Ceph RBD", func() (target, error) { return newRBD(ctx, b.ceph, b.size) })
	}
	if b.floor {
		add("the disk itself", func() (target, error) { return b.newFloor(ctx, s) })
	}
	systems := make([]system, len(starts))
	var all errgroup.Group
	for i, start := range starts {
		all.Go(func() error {
			t, err := start()
			systems[i] = system{names[i], t}
			return err
		})
	}
	err := all.Wait()
	return slices.DeleteFunc(systems, func(s system) bool { return s.target == nil }), err
}

// alternate measures each system once per round, and returns the results by system and round.
func alternate[R any](rounds int, systems []system, measure func(target) (R, error)) ([][]R, error) {
	runs := make([][]R, len(systems))
	for _, i := range turns(rounds, len(systems)) {
		r, err := measure(systems[i].target)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", systems[i].name, err)
		}
		runs[i] = append(runs[i], r)
	}
	return runs, nil
}

// turns returns the order in which the systems run, by their indexes. Every other round is reversed, so that no
// system always follows the same one.
func turns(rounds, systems int) (order []int) {
	round := make([]int, systems)
	for i := range round {
		round[i] = i
	}

	for range rounds {
		order = append(order, round...)
		slices.Reverse(round)
	}
	return order
}

// measure runs a job once.
func (b *bench) measure(ctx context.Context, j job, t target) (r result, err error) {
	where, err := t.open(ctx, j)
	if err != nil {
		return r, err
	}
	err = b.withTimedDrives(ctx, t, func() (err error) {
		r, err = b.execute(ctx, j, t, slices.Concat(where, b.extent()))
		return err
	})
	return r, err
}

// extent returns the fio arguments that select the filled part of a volume.
func (b *bench) extent() []string { return []string{fmt.Sprintf("--size=%dm", b.size)} }

// runtime returns the fio arguments that limit the duration of a run.
func (b *bench) runtime() []string {
	return []string{fmt.Sprintf("--runtime=%dms", b.span.Milliseconds())}
}

// withTimedDrives calls run with a cold page cache, while the target's model drives take time.
func (b *bench) withTimedDrives(ctx context.Context, t target, run func() error) (err error) {
	if err := dropCache(b.dir); err != nil {
		return err
	}
	if err := t.modelDrives().begin(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, t.modelDrives().end()) }()
	if l, ok := t.(*localsnap); ok {
		if err := l.calibrate(ctx); err != nil {
			return err
		}
	}
	return run()
}

// execute runs a job on the volume that the fio arguments in where select.
func (b *bench) execute(ctx context.Context, j job, t target, where []string) (r result, err error) {
	if l, ok := t.(*localsnap); ok && j.rebuild {
		return l.rebuild(ctx)
	}
	if j.beside != "" {
		stop := beside(ctx, slices.Concat(where, strings.Fields(j.beside)))
		defer func() { err = errors.Join(err, stop()) }()
	}
	if l, ok := t.(*localsnap); ok && j.rotate {
		stop := l.rotateSnapshots(ctx)
		defer func() { err = errors.Join(err, stop()) }()
	}
	timed := b.runtime()
	if !j.fresh && !j.once { // a second pass would overwrite a fresh volume
		timed = append(timed, "--time_based")
	}
	return runFio(ctx, t, slices.Concat(where, timed, strings.Fields(j.options)))
}
