// Command metabench compares the metadata service of three nodes with a three-member etcd, and times the
// cycle of a short-lived clone through HAProxy. All processes share one machine and one disk, and use no TLS.
//
// The systems take turns in each round, so that other load on the machine affects them alike. The table has
// the medians of the rounds.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/integration/internal/columns"
)

// settings holds the flags.
type settings struct {
	binary, baseline, etcd string
	balancerConfig         string
	dir, profiles          string
	only                   regexp.Regexp
	length                 time.Duration
	rounds                 int
}

func main() {
	var s settings
	flag.StringVar(&s.binary, "binary", "bin/localsnap", "the build to measure")
	flag.StringVar(&s.baseline, "baseline", "", "another build to compare it with")
	flag.StringVar(&s.etcd, "etcd", "etcd", "etcd's server program")
	flag.StringVar(&s.balancerConfig, "haproxy-config", "deploy/haproxy.cfg", "the balancer's configuration")
	flag.StringVar(&s.dir, "dir", os.TempDir(), "directory on the disk to measure")
	flag.StringVar(&s.profiles, "profiles", "", "save the nodes' CPU profiles from one more round of each load in this `directory`")
	flag.TextVar(&s.only, "loads", regexp.MustCompile(""), "run only the loads that match this `expression`")
	flag.DurationVar(&s.length, "time", 2*time.Second, "length of one round of one system")
	flag.IntVar(&s.rounds, "rounds", 3, "rounds of each load")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := s.run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "metabench:", err)
		os.Exit(1)
	}
}

func (s *settings) run(ctx context.Context) error {
	if s.rounds < 1 || s.length <= 0 {
		return errors.New("-rounds and -time must be positive")
	}

	reference := &etcd{processes: processes{title: "etcd"}}
	defer reference.stop()
	if err := reference.start(ctx, s); err != nil {
		return fmt.Errorf("start %s: %w", s.etcd, err)
	}

	var builds []*nodes
	for _, b := range []struct {
		title, binary string
		sendsKeys     bool
	}{
		{"baseline", s.baseline, false},
		{"localsnap", s.binary, false},
		{"with keys", s.binary, true},
	} {
		if b.binary == "" {
			continue
		}
		n := &nodes{processes: processes{title: b.title}, sendsKeys: b.sendsKeys}
		defer n.stop()
		if err := n.start(ctx, s, b.binary); err != nil {
			return fmt.Errorf("start %s: %w", b.binary, err)
		}
		builds = append(builds, n)
	}

	table := [][]string{{"LOAD", "SYSTEM", "PER SECOND", "RATIO", "P50 MS", "P99 MS", "SERVER CPU US"}}
	for _, l := range loads(reference, builds) {
		if !s.only.MatchString(l.name) {
			continue
		}
		rows, err := l.compare(ctx, s)
		if err == nil && s.profiles != "" {
			err = l.profile(ctx, s, builds[len(builds)-1])
		}
		if err != nil {
			return fmt.Errorf("%s: %w", l.name, err)
		}
		table = append(table, rows...)
	}
	columns.Print(os.Stdout, table)
	return nil
}
