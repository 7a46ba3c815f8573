// Command metabench compares the metadata service of three nodes with a three-member etcd. It also times a mix of
// requests, and the cycle of a short-lived clone through HAProxy. All processes share one machine. One cluster uses TLS
// and a token, and gets each load twice: at its leader, and through HAProxy, as at a cluster's address.
// It prints one table for the machine's disk, which all members share, and one for a model SSD under each member.
//
// The systems take turns in each round, so that other load on the machine affects them alike. The table has
// the medians of the rounds.
//
// With -records, it measures the work that depends on the size of the state instead (large.go).
// With -lifecycle, it compares the operations on a volume with those of Ceph RBD instead (lifecycle.go).
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/integration/internal/columns"
	"github.com/localsnap/localsnap/integration/internal/modeldrive"
)

// settings holds the flags.
type settings struct {
	binary, baseline, etcd string
	balancerConfig         string
	dir, profiles          string
	setups                 string
	flush                  time.Duration
	only                   regexp.Regexp
	length                 time.Duration
	rounds, records        int
	lifecycle              bool
	ceph                   string
}

func main() {
	modeldrive.ServeIfChild()

	var s settings
	flag.StringVar(&s.binary, "binary", "bin/localsnap", "the build to measure")
	flag.StringVar(&s.baseline, "baseline", "", "another build to compare it with")
	flag.StringVar(&s.etcd, "etcd", "etcd", "etcd's server program")
	flag.StringVar(&s.balancerConfig, "haproxy-config", "deploy/haproxy.cfg", "the balancer's configuration")
	flag.StringVar(&s.dir, "dir", os.TempDir(), "directory on the disk to measure")
	flag.StringVar(&s.profiles, "profiles", "", "save the nodes' CPU profiles from one more round of each load in this `directory`")
	flag.StringVar(&s.setups, "setups", defaultSetups(), "comma-separated `list` of disk and ssd; ssd needs root")
	flag.DurationVar(&s.flush, "flush", 4*time.Millisecond, "mean duration of a flush of the model SSDs")
	flag.TextVar(&s.only, "loads", regexp.MustCompile(""), "run only the loads that match this `expression`")
	flag.DurationVar(&s.length, "time", 2*time.Second, "length of one round of one system")
	flag.IntVar(&s.rounds, "rounds", 3, "rounds of each load")
	flag.IntVar(&s.records, "records", 0, "instead of the loads, measure the work on a state with this many records, at least 1000")
	flag.BoolVar(&s.lifecycle, "lifecycle", false, "instead of the loads, time create, snapshot, clone, flatten, rollback and delete")
	flag.StringVar(&s.ceph, "ceph", "", "compare -lifecycle with Ceph RBD, using this ceph.conf `file` of a running cluster with a pool named rbd")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := s.run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "metabench:", err)
		os.Exit(1)
	}
}

func defaultSetups() string {
	if os.Geteuid() != 0 {
		return ownDisk
	}
	return ownDisk + "," + modelSSD
}

func (s *settings) run(ctx context.Context) error {
	if s.records >= minRecords {
		return s.measureLargeState(ctx)
	}
	if s.records != 0 {
		return fmt.Errorf("-records must be at least %d", minRecords)
	}
	if s.rounds < 1 || s.length <= 0 || s.flush <= 0 {
		return errors.New("-rounds, -time and -flush must be positive")
	}
	if s.lifecycle {
		return s.measureLifecycles(ctx)
	}

	setups := strings.Split(s.setups, ",")
	for _, setup := range setups {
		if setup != ownDisk && setup != modelSSD {
			return fmt.Errorf("-setups has %q: use %s or %s", setup, ownDisk, modelSSD)
		}
	}

	for _, setup := range setups {
		if err := s.measure(ctx, setup); err != nil {
			return fmt.Errorf("setup %s: %w", setup, err)
		}
	}
	return nil
}

// measure starts all systems in one setup, runs the loads, and prints their table.
func (s *settings) measure(ctx context.Context, setup string) (err error) {
	on, err := newStorage(ctx, s.dir, setup)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, on.close()) }()

	reference := &etcd{processes: processes{title: "etcd"}}
	defer reference.stop()
	if err := reference.start(ctx, s, on); err != nil {
		return fmt.Errorf("start %s: %w", s.etcd, err)
	}

	var builds []*nodes
	for _, b := range []struct {
		title, binary     string
		sendsKeys, secure bool
	}{
		{"baseline", s.baseline, false, false},
		{"localsnap", s.binary, false, false},
		{"with keys", s.binary, true, false},
		{"with keys and TLS", s.binary, true, true},
	} {
		if b.binary == "" {
			continue
		}
		n := &nodes{processes: processes{title: b.title}, sendsKeys: b.sendsKeys, secure: b.secure, flags: []string{"--patience=10s"}}
		defer n.stop()
		if err := n.start(ctx, s, on, b.binary); err != nil {
			return fmt.Errorf("start %s: %w", b.binary, err)
		}
		builds = append(builds, n)
	}

	if err := on.setFlush(s.flush); err != nil {
		return err
	}

	table := [][]string{{"LOAD", "SYSTEM", "PER SECOND", "RATIO", "P50 MS", "P99 MS", "SERVER CPU US"}}
	for _, l := range loads(reference, builds) {
		if !s.only.MatchString(l.name) {
			continue
		}
		rows, err := l.compare(ctx, s)
		if err == nil && s.profiles != "" {
			err = l.profile(ctx, s, setup, builds[len(builds)-1])
		}
		if err != nil {
			return fmt.Errorf("%s: %w", l.name, err)
		}
		table = append(table, rows...)
	}
	fmt.Printf("\nSetup %s:\n", setup)
	columns.Print(os.Stdout, table)
	return nil
}
