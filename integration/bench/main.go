// Command bench measures deployed clusters with fio: three machines that talk TCP on the loopback
// interface, with filled volumes and a cold page cache. It needs root.
//
// Each pairing starts two fresh systems, such as nodes with and without TLS, or nodes and Vitastor.
// Each job alternates between the two, and bench compares adjacent runs, because machine speed drifts.
//
// It also reports CPU time per operation, summed over the server processes and fio. fio is
// included because the Ceph and Vitastor clients run inside it and do the work of localsnap's
// gateway.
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
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"
)

func main() {
	var b bench
	flag.StringVar(&b.binary, "binary", "bin/localsnap", "path of the localsnap binary")
	flag.StringVar(&b.baseline, "baseline", "", "also compare with separate roles of this `binary`, such as the previous release")
	flag.TextVar(&b.only, "only", regexp.MustCompile(""), "run the jobs whose name matches this regular `expression`")
	flag.TextVar(&b.pairs, "pairs", regexp.MustCompile(""), "run the pairings whose name, such as \"nodes with TLS / nodes\", matches this regular `expression`")
	flag.IntVar(&b.rounds, "rounds", 3, "number of runs per job and system")
	flag.DurationVar(&b.span, "time", 10*time.Second, "duration of each run; some 4 KiB writes run up to four times as long")
	gib := flag.Float64("size", 6, "filled size of the volumes in GiB")
	flag.StringVar(&b.ceph, "ceph", "", "also compare with Ceph RBD, using this ceph.conf `file` of a running cluster with a pool named rbd")
	flag.StringVar(&b.vitastor, "vitastor", "", "also compare with Vitastor, using these fio `options` for an image of --size GiB; the image is overwritten")
	flag.Parse()
	b.size = int(*gib*1024) / manyVolumes * manyVolumes
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := b.run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

// bench holds the options and state of one invocation.
type bench struct {
	binary, baseline string
	only, pairs      regexp.Regexp
	rounds           int
	span             time.Duration
	size             int    // MiB
	ceph             string // path of ceph.conf, if any
	vitastor         string // fio's options, if any

	dir   string
	image string // file that provides the contents of volumes
	table *tabwriter.Writer
}

// pairing is a comparison of a deployment with a peer.
type pairing struct {
	subject deployment
	peer    string
	start   func(context.Context, *localsnap) (target, error) // starts the peer; receives the subject
	// goal returns the ratio that a job should reach, or 0 if there is no goal. ok is false for a job
	// that does not apply.
	goal func(job) (ratio float64, ok bool)
}

func (p pairing) name() string { return p.subject.name + " / " + p.peer }

// pairings returns all comparisons that the options allow.
func (b *bench) pairings() []pairing {
	nodes := deployment{name: "nodes", binary: b.binary}
	separate := deployment{name: "separate roles", binary: b.binary, separate: true}
	deployed := func(ratio float64) func(job) (float64, bool) {
		return func(j job) (float64, bool) { return ratio, j.goals[vitastor] > 0 }
	}
	between := func(subject, peer deployment, ratio float64) pairing {
		return pairing{subject, peer.name, func(ctx context.Context, _ *localsnap) (target, error) { return b.startLocalsnap(ctx, peer) }, deployed(ratio)}
	}
	against := func(peer string, start func(context.Context, *localsnap) (target, error)) pairing {
		return pairing{nodes, peer, start, func(j job) (float64, bool) { return j.goals[peer], j.goals[peer] > 0 }}
	}
	all := []pairing{between(deployment{name: "nodes with TLS", binary: b.binary, tls: true}, nodes, 0.85), between(separate, nodes, 0)}
	if b.baseline != "" {
		baseline := deployment{name: "baseline", binary: b.baseline, separate: true}
		all = append(all, between(nodes, baseline, 0), between(separate, baseline, 0))
	}
	if b.vitastor != "" {
		start := func(ctx context.Context, _ *localsnap) (target, error) { return newVitastor(ctx, b.vitastor, b.size) }
		all = append(all, against(vitastor, start), pairing{separate, vitastor, start, deployed(0.9)})
	}
	if b.ceph != "" {
		all = append(all, against(ceph, func(ctx context.Context, _ *localsnap) (target, error) { return newRBD(ctx, b.ceph, b.image) }))
	}
	return append(all,
		against(bareDisk, func(ctx context.Context, _ *localsnap) (target, error) { return newFloor(ctx, b.dir, b.image) }),
		against(writethrough, func(context.Context, *localsnap) (target, error) { return newQemu(b.dir, b.image, "writethrough"), nil }),
		against(writeback, func(context.Context, *localsnap) (target, error) { return newQemu(b.dir, b.image, "writeback"), nil }),
		against(plainVolume, func(_ context.Context, us *localsnap) (target, error) { return plain{us}, nil }))
}

func (b *bench) run(ctx context.Context) (err error) {
	switch {
	case os.Geteuid() != 0:
		return errors.New("run this as root: each machine needs its own user, or the machines would not talk TCP")
	case b.size < 2*manyVolumes || b.rounds < 1:
		return errors.New("-size or -rounds is too small")
	}
	if b.dir, err = os.MkdirTemp("", "localsnap-bench-"); err != nil {
		return err
	}
	defer os.RemoveAll(b.dir)
	fmt.Fprintf(os.Stderr, "volumes of %d MiB in %s; load average %s", b.size, b.dir, load())
	b.image = filepath.Join(b.dir, "image")
	err = execute(ctx, "dd", "if=/dev/urandom", "of="+b.image, "bs=1M", "iflag=fullblock", fmt.Sprint("count=", b.size))
	if err := errors.Join(err, os.Chmod(b.dir, 0o755)); err != nil {
		return err
	}
	b.table = tabwriter.NewWriter(os.Stdout, 0, 8, 2, ' ', 0)
	for _, p := range b.pairings() {
		if b.pairs.MatchString(p.name()) {
			if err := b.runPairing(ctx, p); err != nil {
				return fmt.Errorf("%s: %w", p.name(), err)
			}
		}
	}
	return nil
}

// runPairing prints the table of a pairing. Jobs that use other volumes get new systems, so that the
// disk holds only one set of volumes at a time.
func (b *bench) runPairing(ctx context.Context, p pairing) error {
	var onVol, onMany, onBase []job
	for _, j := range jobs(b.span, b.size) {
		switch _, ok := p.goal(j); {
		case !ok || !b.only.MatchString(j.name):
		case j.many:
			onMany = append(onMany, j)
		case j.prepare != nil:
			onBase = append(onBase, j)
		default:
			onVol = append(onVol, j)
		}
	}
	timed := slices.DeleteFunc(commands(), func(c command) bool { return p.peer != plainVolume || !b.only.MatchString(c.name) })
	if len(onVol)+len(onMany)+len(onBase)+len(timed) == 0 {
		return nil
	}
	fmt.Fprintf(b.table, "\njob\t%s\tp50\tp99\tCPU/op\tcheckpoints\t%s\tp50\tp99\tCPU/op\tratio\tgoals\n", p.subject.name, p.peer)
	defer b.table.Flush()
	for _, group := range [][]job{onVol, onMany, onBase} {
		if err := b.runGroup(ctx, p, group, nil); err != nil {
			return err
		}
	}
	return b.runGroup(ctx, p, nil, timed)
}

// runGroup starts both systems of a pairing, and runs jobs and commands on them.
func (b *bench) runGroup(ctx context.Context, p pairing, selected []job, timed []command) error {
	if len(selected)+len(timed) == 0 {
		return nil
	}
	us, err := b.startLocalsnap(ctx, p.subject)
	if err != nil {
		return err
	}
	defer us.stop()
	peer, err := p.start(ctx, us)
	if err != nil {
		return err
	}
	defer peer.stop()
	for _, j := range selected {
		fmt.Fprintf(os.Stderr, "%s: %s\n", p.name(), j.name)
		if err := b.compare(ctx, p, j, us, peer); err != nil {
			return fmt.Errorf("%s: %w", j.name, err)
		}
	}
	for _, c := range timed {
		if err := b.time(ctx, c, us); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	return nil
}

// compare runs a job alternately on both systems and prints one row.
func (b *bench) compare(ctx context.Context, p pairing, j job, us *localsnap, peer target) error {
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
	var goals []string
	if goal, _ := p.goal(j); goal > 0 {
		goals = append(goals, fmt.Sprintf("at least %.2f: %s", goal, verdict(ratio >= goal)))
	}
	if p.peer == vitastor && !p.subject.separate && j.beside == nil {
		goals = append(goals, "CPU/op no higher: "+verdict(we.cpu <= they.cpu))
		if j.writes() && j.unit() == "IOPS" {
			goals = append(goals, "p99 no higher: "+verdict(we.p99 <= they.p99))
		}
	}
	if j.writes() && we.checkpoints == 0 {
		goals = append(goals, "no checkpoint: raise -time")
	}
	fmt.Fprintf(b.table, "%s\t%s\t%d\t%s\t%.2f (%.2f to %.2f)\t%s\n", j.name, we.summary(j), we.checkpoints, they.summary(j),
		ratio, slices.Min(ratios), slices.Max(ratios), strings.Join(goals, ", "))
	return nil
}

// measure runs a job once.
func (b *bench) measure(ctx context.Context, j job, t target) (r result, err error) {
	volume := "/vol"
	if _, itself := t.(plain); !itself && j.prepare != nil {
		if volume, err = j.prepare(ctx, t); err != nil {
			return r, err
		}
	}
	sections, err := b.sections(ctx, j, t, volume)
	if err != nil {
		return r, err
	}
	if err := b.dropCache(); err != nil {
		return r, err
	}
	if j.beside != nil {
		stop := beside(ctx, slices.Concat(sections[0], j.beside))
		defer func() { err = errors.Join(err, stop()) }()
	}
	for i := range sections {
		sections[i] = slices.Concat(sections[i], j.args)
	}
	l, ok := t.(*localsnap)
	if !ok {
		return runFio(ctx, t, sections...)
	}
	if j.rotate {
		stop := l.rotateSnapshots(ctx)
		defer func() { err = errors.Join(err, stop()) }()
	}
	before, err := l.checkpoints()
	if err != nil {
		return r, err
	}
	if r, err = runFio(ctx, t, sections...); err != nil {
		return r, err
	}
	after, err := l.checkpoints()
	r.checkpoints = after - before
	return r, err
}

// sections returns the fio arguments that select the filled data, once for each concurrent client.
// Where a peer has only one image, the clients use separate parts of it.
func (b *bench) sections(ctx context.Context, j job, t target, volume string) (all [][]string, err error) {
	clients := 1
	if j.many {
		clients = manyVolumes
	}
	size := b.size / clients
	for i := range clients {
		offset := i * size
		if l, ok := t.(*localsnap); ok && j.many {
			volume, offset = fmt.Sprint("/many", i), 0
			if err := l.fill(ctx, volume, size); err != nil {
				return nil, err
			}
		}
		where, err := t.open(ctx, volume)
		if err != nil {
			return nil, err
		}
		all = append(all, slices.Concat([]string{fmt.Sprintf("--offset=%dm", offset), fmt.Sprintf("--size=%dm", size)}, where))
	}
	return all, nil
}

// dropCache writes back the benchmark's files and evicts them from the page cache, because real volumes
// are larger than memory. That also keeps one run's deferred writes out of the next.
func (b *bench) dropCache() error {
	return forEachFile(b.dir, func(f *os.File) error {
		return errors.Join(f.Sync(), unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
	})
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
	return nil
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
