package main

import (
	"context"
	"errors"
	"io/fs"
	"math"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

const (
	// idleShare is the fraction of a plain copy's rate at which an idle cluster must rebuild.
	idleShare = 0.7
	// unpaced is the time for which a paced rebuild first measures the disks. It would flatter a
	// short run, so it does not count.
	unpaced = time.Second
)

// measureSharing rebuilds a volume with three flattened clones.
func measureSharing(c *cluster, out *column) error {
	if err := c.fill(); err != nil {
		return err
	}
	_, err := c.cost("flatten", nil, func() error {
		err := c.writeRandomly(c.ctx, writesPerRound(c.size), 32, c.size)
		for clone := volume + 1; clone <= volume+3 && err == nil; clone++ {
			err = c.flatten(clone, c.size)
		}
		return err
	})
	if err == nil {
		_, err = c.rebuild(copysets)
	}
	source, sourceErr := footprintOf(c.dirOf(primary))
	rebuilt, rebuiltErr := footprintOf(c.dirOf(newcomer))
	out.set("with three flattened clones: space used, times the source's", rebuilt.data/source.data, atMost(1.1))
	return errors.Join(err, sourceErr, rebuiltErr)
}

// measureRates compares the rates of rebuilds with that of a plain copy on the same disk.
func measureRates(c *cluster, out *column) error {
	if err := c.fill(); err != nil {
		return err
	}
	const in = chunk.InSync
	tests := []rateTest{
		{"idle", 3, in, 0, false, atLeast(idleShare)},
		{"a replica missing, writes at depth 1", 3, in, 1, true, atLeast(idleShare / 3)},
		{"a replica missing, writes at depth 32", 3, in, 32, true, atLeast(idleShare / 3)},
		{"rebalancing, writes at depth 32", 2, in, 32, true, atMost(0.2)},
		{"one replica left, writes at depth 32", 2, chunk.Out, 32, false, atLeast(idleShare / 2)}, // last, because the secondary misses writes
	}
	rates := make([]rates, len(tests))
	var copies []float64
	for i, test := range tests {
		plain, err := c.plainCopy()
		if err != nil {
			return err
		}
		copies = append(copies, plain)
		_, err = c.cost("rebuild rate: "+test.name, c.startNewcomer, func() (err error) {
			rates[i], err = c.rebuildRate(test)
			return err
		})
		if err != nil {
			return err
		}
	}
	slices.Sort(copies)
	plain := copies[len(copies)/2]
	out.set("plain copy, MiB/s: median", plain/mib, noTarget)
	out.set("plain copy, MiB/s: slowest", copies[0]/mib, noTarget)
	out.set("plain copy, MiB/s: fastest", copies[len(copies)-1]/mib, noTarget)
	for i, test := range tests {
		out.set(test.name+": times the plain copy", rates[i].rebuild/plain, test.want)
		if test.depth > 0 {
			out.set(test.name+": writes, times those before", rates[i].during/rates[i].before, noTarget)
		}
	}
	return nil
}

// A rateTest is a situation in which the newcomer receives all copysets.
type rateTest struct {
	name      string
	replicas  int
	secondary chunk.MemberState
	depth     int // of the client's writes
	paced     bool
	want      target
}

// rates are the results of a rateTest.
type rates struct {
	rebuild        float64 // bytes per second
	before, during float64 // client writes per second
}

// rebuildRate measures a resync beside a writer, until it is complete or has run for 3 s per GiB.
func (c *cluster) rebuildRate(test rateTest) (r rates, err error) {
	// The primary must see the load first. The writer cannot run across a change of epoch.
	if r.before, err = c.writeRate(c.ctx, test.depth, time.Second); err != nil {
		return r, err
	}
	began := time.Now()
	if err := c.configure(test.replicas, copysets, chunk.InSync, test.secondary, chunk.Syncing); err != nil {
		return r, err
	}
	var skipped counts
	if test.paced {
		if _, err := c.writeRate(c.ctx, test.depth, unpaced); err != nil {
			return r, err
		}
		if skipped, err = c.nodes[newcomer].counts(); err != nil {
			return r, err
		}
		began = time.Now()
		if skipped.Received > 0.75*float64(c.size) {
			return r, errors.New("the rebuild was nearly complete before its pacing began: raise -rate")
		}
	}
	limit := time.Duration(float64(c.size) / gib * float64(3*time.Second))
	ctx, stop := context.WithCancel(c.ctx)
	defer stop()
	var writer errgroup.Group
	writer.Go(func() (err error) {
		r.during, err = c.writeRate(ctx, test.depth, limit)
		return err
	})
	err = c.await("the resync", func() bool { return time.Since(began) > limit || c.synced() == copysets })
	total, countErr := c.nodes[newcomer].counts()
	r.rebuild = (total.Received - skipped.Received) / time.Since(began).Seconds()
	stop()
	err = errors.Join(err, countErr, writer.Wait())
	return r, err
}

// writeRate writes random blocks for a period or until ctx ends, and returns their number per second.
func (c *cluster) writeRate(ctx context.Context, depth int, period time.Duration) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, period)
	defer cancel()
	began, sent := time.Now(), 0
	err := c.send(ctx, math.MaxInt, depth, func(int) request {
		sent++
		return c.randomWrite(c.size)
	})
	return float64(sent) / time.Since(began).Seconds(), err
}

// plainCopy returns the bytes per second at which a file is copied durably, with direct I/O and
// several requests in flight.
func (c *cluster) plainCopy() (float64, error) {
	c.progress("plain copy")
	dir := vfs.Dir(c.dir)
	from, err := dir.Open("original")
	if errors.Is(err, fs.ErrNotExist) {
		from, err = c.createOriginal()
	}
	if err != nil {
		return 0, err
	}
	defer from.Close()
	to, err := dir.Create("copy")
	if err != nil {
		return 0, err
	}
	defer dir.Remove("copy")
	defer to.Close()
	from.PassCache()
	to.PassCache()
	began := time.Now()
	err = c.eachMiB(func(p []byte, off int64) error {
		if err := from.ReadAt(p, off); err != nil {
			return err
		}
		return to.WriteAt(p, off)
	})
	err = errors.Join(err, to.Sync())
	return float64(c.size) / time.Since(began).Seconds(), err
}

// createOriginal creates the source of the plain copies.
func (c *cluster) createOriginal() (vfs.File, error) {
	f, err := vfs.Dir(c.dir).Create("original")
	if err != nil {
		return nil, err
	}
	f.PassCache()
	if err := errors.Join(c.eachMiB(func(_ []byte, off int64) error { return f.WriteAt(c.data, off) }), f.Sync()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// eachMiB calls do for each MiB of the cluster's size, with a buffer, eight at a time.
func (c *cluster) eachMiB(do func(p []byte, off int64) error) error {
	const depth = 8
	var g errgroup.Group
	for first := range int64(depth) {
		g.Go(func() error {
			p := vfs.Buffer(mib)
			for off := first * mib; off < int64(c.size) && c.ctx.Err() == nil; off += depth * mib {
				if err := do(p, off); err != nil {
					return err
				}
			}
			return c.ctx.Err()
		})
	}
	return g.Wait()
}
