package main

import (
	"context"
	"errors"
	"math"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// idleShare is the fraction of a plain copy's rate at which an idle cluster must rebuild.
const idleShare = 0.7

// fill fills the two chunkservers.
func (c *cluster) fill() error {
	c.progress("fill")
	return c.prepareBoth(job{Fill: c.size})
}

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
	plain, err := c.plainCopy()
	if err != nil {
		return err
	}
	out.set("plain copy, MiB/s", plain/mib, noTarget)
	const in, syncing = chunk.InSync, chunk.Syncing
	for _, test := range []struct {
		name      string
		replicas  int
		secondary chunk.MemberState
		depth     int // of the client's writes
		want      target
	}{
		{"idle", 3, in, 0, atLeast(idleShare)},
		{"a replica missing, writes at depth 1", 3, in, 1, atLeast(idleShare / 3)},
		{"a replica missing, writes at depth 32", 3, in, 32, atLeast(idleShare / 3)},
		{"rebalancing, writes at depth 32", 2, in, 32, atMost(0.2)},
		{"one replica left, writes at depth 32", 2, chunk.Out, 32, atLeast(idleShare / 2)}, // last, because the secondary misses writes
	} {
		var rate float64
		_, err := c.cost("rebuild rate: "+test.name, c.startNewcomer, func() (err error) {
			rate, err = c.rebuildRate(test.depth, func() error { return c.configure(test.replicas, copysets, in, test.secondary, syncing) })
			return err
		})
		if err != nil {
			return err
		}
		out.set(test.name+": times the plain copy", rate/plain, test.want)
	}
	return nil
}

// rebuildRate returns the bytes per second of the resync that begin starts, beside a writer.
func (c *cluster) rebuildRate(depth int, begin func() error) (float64, error) {
	// Let the primary see the load first. The writer cannot run across a change of epoch.
	warm, cancel := context.WithTimeout(c.ctx, min(time.Second, time.Duration(c.size/mib)*time.Millisecond))
	defer cancel()
	if err := c.writeRandomly(warm, math.MaxInt, depth, c.size); err != nil {
		return 0, err
	}
	began := time.Now()
	if err := begin(); err != nil {
		return 0, err
	}
	ctx, stop := context.WithCancel(c.ctx)
	defer stop()
	var writer errgroup.Group
	writer.Go(func() error { return c.writeRandomly(ctx, math.MaxInt, depth, c.size) })
	err := c.awaitResync(copysets)
	took := time.Since(began)
	stop()
	return float64(c.size) / took.Seconds(), errors.Join(err, writer.Wait())
}

// plainCopy returns the bytes per second at which a file is copied durably, with direct I/O and
// several requests in flight.
func (c *cluster) plainCopy() (float64, error) {
	c.progress("plain copy")
	dir := vfs.Dir(c.dir)
	from, err := dir.Create("original")
	if err != nil {
		return 0, err
	}
	defer dir.Remove("original")
	defer from.Close()
	to, err := dir.Create("copy")
	if err != nil {
		return 0, err
	}
	defer dir.Remove("copy")
	defer to.Close()
	from.PassCache()
	to.PassCache()
	if err := c.eachMiB(func(_ []byte, off int64) error { return from.WriteAt(c.data, off) }); err != nil {
		return 0, err
	}
	if err := from.Sync(); err != nil {
		return 0, err
	}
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
