package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/integration/internal/columns"
	"github.com/localsnap/localsnap/internal/launch"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// minRecords gives each step the volumes that it needs.
	minRecords = 1000
	// stepTimeout limits one step on a large state.
	stepTimeout = 15 * time.Minute
	// bystanderPause is the time between two small requests beside a step.
	bystanderPause = 20 * time.Millisecond
)

// largeCluster is a cluster whose state has many records.
type largeCluster struct {
	nodes
	records int
	table   [][]string
}

// A step is work whose cost may depend on the size of the state. It returns a remark for the table.
type step struct {
	name string
	run  func(context.Context) (remark string, err error)
}

// measureLargeState restores a cluster from a backup with many records, runs each step beside small requests, and
// prints a table.
func (s *settings) measureLargeState(ctx context.Context) (err error) {
	on, err := newStorage(ctx, s.dir, ownDisk)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, on.close()) }()

	c := &largeCluster{records: s.records}
	c.table = [][]string{{"STEP", "SECONDS", "LEADER CPU S", "LONGEST WAIT MS", "FAILED", "LEADERS LOST", "REMARK"}}
	defer c.stop()
	defer func() { columns.Print(os.Stdout, c.table) }()
	if err := c.start(ctx, s, on, s.binary); err != nil {
		return fmt.Errorf("start %s: %w", s.binary, err)
	}
	if err := c.restoreFilled(ctx); err != nil {
		return fmt.Errorf("restore a large state: %w", err)
	}

	for _, step := range c.steps() {
		if failure := c.measureStep(ctx, step); failure != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", step.name, failure))
		}
		if isBroken := err != nil && c.checkRunning() != nil; isBroken || ctx.Err() != nil {
			break
		}
	}
	return err
}

// measureStep runs a step, and adds its row to the table, even if it fails.
func (c *largeCluster) measureStep(ctx context.Context, s step) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if err := until(ctx, func() (bool, error) { return c.findLeader(ctx) == nil, nil }); err != nil {
		return err
	}
	leader := c.running[c.leader]
	cpuBefore, err := leader.CPUTime()
	if err != nil {
		return err
	}
	lostBefore := c.countLostLeaders()

	var longest time.Duration
	var failed int
	bystander := launch.Go(func(ctx context.Context) error {
		longest, failed = c.sendSmallRequests(ctx)
		return nil
	})
	began := time.Now()
	remark, err := s.run(ctx)
	took := time.Since(began)
	if err = errors.Join(err, bystander.Stop()); err != nil {
		remark = "FAILED"
	}

	cpu := "" // unknown if the step has ended the leader
	if cpuAfter, err := leader.CPUTime(); err == nil {
		cpu = seconds(cpuAfter - cpuBefore)
	}
	lost := c.countLostLeaders() - lostBefore
	c.table = append(c.table, []string{s.name, seconds(took), cpu, fmt.Sprint(longest.Milliseconds()), fmt.Sprint(failed), fmt.Sprint(lost), remark})
	return err
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.2f", d.Seconds()) }

// sendSmallRequests creates and lists volumes through the balancer until ctx ends. It completes its last request.
func (c *largeCluster) sendSmallRequests(ctx context.Context) (longest time.Duration, failed int) {
	for {
		for _, action := range []string{fmt.Sprint("CreateFile&Size=1&File=/v", serial.Add(1)), "ListFile&File=" + origin} {
			began := time.Now()
			if c.callAPI(context.WithoutCancel(ctx), c.balancer(), action) != nil {
				failed++
			}
			longest = max(longest, time.Since(began))
		}
		if sleep.For(ctx, bystanderPause) != nil {
			return longest, failed
		}
	}
}

// countLostLeaders returns how often a server has logged that it knows no leader.
func (c *largeCluster) countLostLeaders() (n int) {
	for i := range members {
		log, _ := os.ReadFile(c.logFile(i)) // each node has written one
		n += bytes.Count(log, []byte(`leader=""`))
	}
	return n
}

// restoreFilled replaces the cluster's metadata with a filled backup, and starts the first server on it. The other
// nodes run only their drives and gateways.
func (c *largeCluster) restoreFilled(ctx context.Context) error {
	backup := filepath.Join(c.dir, "filled.db")
	if _, err := c.command(ctx, "cluster", "backup", backup); err != nil {
		return err
	}
	for i := range members {
		c.running[i].Kill()
		if err := os.RemoveAll(c.serverDir(i)); err != nil {
			return err
		}
	}
	if err := fill(backup, c.records); err != nil {
		return err
	}
	file, err := os.Stat(backup)
	if err != nil {
		return err
	}

	began := time.Now()
	used, err := c.command(ctx, "cluster", "restore", backup, "--id="+memberName(0), "--server="+memberName(0)+"="+c.address(0, 0), "--data="+c.serverDir(0))
	if err != nil {
		return err
	}
	remark := fmt.Sprintf("%s s of CPU and %d MiB, for a state of %d MiB", seconds(cpuOf(used)), used.Maxrss>>10, file.Size()>>20)
	c.table = append(c.table, []string{"cluster restore", seconds(time.Since(began)), "", "", "", "", remark})

	if err := errors.Join(c.restart(0), c.restart(1, "--role=chunkserver,gateway"), c.restart(2, "--role=chunkserver,gateway")); err != nil {
		return err
	}
	accept := func(ctx context.Context) error { return c.callAPI(ctx, c.balancer(), "AcceptRestoredAccess") }
	if err := c.await(ctx, accept); err != nil {
		return err
	}
	return c.awaitService(ctx)
}

func (c *largeCluster) serverDir(member int) string {
	return filepath.Join(c.dataDir(member), "server")
}

// restart replaces a member's process, which must have ended.
func (c *largeCluster) restart(member int, flags ...string) (err error) {
	c.running[member], err = c.startProcess(c.nodeCommand(member, flags...), member)
	return err
}

// awaitService waits until the cluster creates volumes, which it does once its drives have returned.
func (c *largeCluster) awaitService(ctx context.Context) error {
	return c.await(ctx, func(ctx context.Context) error {
		return c.callAPI(ctx, c.balancer(), fmt.Sprint("CreateFile&Size=1&File=/v", serial.Add(1)))
	})
}

// command runs a command of localsnap as root, and returns the resources that it has used.
func (c *largeCluster) command(ctx context.Context, args ...string) (used syscall.Rusage, err error) {
	cmd := c.nodes.command(ctx, c.balancer(), args...)
	if err := execute(cmd); err != nil {
		return used, err
	}
	return *cmd.ProcessState.SysUsage().(*syscall.Rusage), nil
}

func cpuOf(used syscall.Rusage) time.Duration {
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}

// until repeats a check of a step until it is true, or fails.
func until(ctx context.Context, done func() (bool, error)) error {
	return sleep.Until(ctx, time.Second, done)
}
