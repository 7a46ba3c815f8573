package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	kib, mib, gib = 1 << 10, 1 << 20, 1 << 30

	// fixedMemory is the memory that a chunkserver may use beyond its cache: queues, buffers and
	// the runtime.
	fixedMemory = 256 * mib
	// maxRebuilt bounds the data of the rebuild at each size, which covers whole copysets.
	maxRebuilt = 4 * gib
	// maxFlattened bounds the data of the flatten at each size.
	maxFlattened = 176 * gib

	freshMetadata = "fresh: metadata on disk, GiB per TiB"
	freshReadCPU  = "fresh" + readCPU
	freshWriteCPU = "fresh" + writeCPU
	readCPU       = ": CPU per random 4 KiB read, µs"
	writeCPU      = ": CPU per random 4 KiB write, µs"
)

// inOrder runs steps until one fails.
func inOrder(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// cost starts the chunkservers, and returns what work costs the primary until it has stopped again.
// That includes writing everything back. warmUp may be nil.
func (c *cluster) cost(what string, warmUp, work func() error) (counts, error) {
	c.progress(what)
	if err := c.startAll(); err != nil {
		return counts{}, err
	}
	if warmUp != nil {
		if err := warmUp(); err != nil {
			return counts{}, err
		}
	}
	before, err := c.nodes[primary].counts()
	if err == nil {
		err = work()
	}
	after, stopErr := c.stopAll()
	if err := errors.Join(err, stopErr); err != nil {
		return counts{}, fmt.Errorf("%s: %w", what, err)
	}
	return after.since(before), nil
}

// measureFresh measures a sequentially filled store.
func measureFresh(c *cluster, out *column) error {
	if err := c.fill(); err != nil {
		return err
	}
	f, err := footprintOf(c.dirOf(primary))
	if err != nil {
		return err
	}
	out.set(freshMetadata, f.metadata/float64(c.size)*kib, atMost(1.5))
	return inOrder(
		func() error { return c.sequentialReads(out, "fresh: disk reads per sequential MiB", c.size) },
		func() error { return c.randomReads(out, "fresh", c.size) },
		func() error { return c.missedWrites(out) },
		func() error { return c.randomWrites(out, "fresh", c.size) },
		func() error { return c.diskUse(out, "overwritten") },
		func() error { return c.deleteSnapshot(out) },
		func() error { return c.stopAfterFlatten(out) },
	)
}

// measureSmall measures only the small requests of measureFresh. The index is in the page cache, as on a
// machine with enough memory, where it is read far more often than any data.
func measureSmall(c *cluster, out *column) error {
	if err := c.fill(); err != nil {
		return err
	}
	release, err := holdInMemory(filepath.Join(c.dirOf(primary), "index"))
	if err != nil {
		return err
	}
	defer release()
	return inOrder(
		func() error { return c.randomReads(out, "fresh", c.size) },
		func() error { return c.randomWrites(out, "fresh", c.size) },
	)
}

// measureAged measures a store after hourly snapshots.
func measureAged(c *cluster, out *column) error {
	c.progress("fill and age")
	span := min(c.size, uint64(c.aged))
	if err := c.prepareBoth(job{Fill: c.size, Aged: span, Rounds: c.rounds, Compact: true}); err != nil {
		return err
	}
	c.seq, c.oldest = chunk.Seq(c.rounds+1), chunk.Seq(c.rounds+1-kept)
	f, err := footprintOf(c.dirOf(primary))
	if err != nil {
		return err
	}
	notAged := out.values[freshMetadata] / kib * float64(c.size-span)
	out.set("aged: metadata on disk once idle, GiB per TiB", (f.metadata-notAged)/float64(span)*kib, atMost(4))
	out.set("aged: files in all", float64(f.files), atMost(16))
	return inOrder(
		func() error { return c.spaceReport(out) },
		func() error { return c.agedRounds(out, span) },
		func() error { return c.randomReads(out, "aged", span) },
		func() error { return c.diskUse(out, "aged") },
		func() error { return c.agedRebuild(out) },
		c.deleteAll,
		func() error {
			return c.sequentialReads(out, "all snapshots deleted: disk reads per sequential MiB", span)
		},
	)
}

func (c *cluster) sequentialReads(out *column, name string, span uint64) error {
	n := int(min(span, gib) / mib)
	cost, err := c.cost("sequential reads", nil, func() error { return c.read(n, mib, func(i int) uint64 { return uint64(i) * mib }) })
	out.set(name, cost.Reads/float64(n), atMost(8))
	return err
}

// warmUp reads a block of each chunk, and then calls more. Random requests alone would take millions to fill a
// large cache.
func (c *cluster) warmUp(span uint64, more func() error) error {
	inChunk := func(i int) uint64 { return uint64(i)*chunk.Size + c.anyBlock(chunk.Size) }
	if err := c.read(int(span/chunk.Size), chunk.BlockSize, inChunk); err != nil {
		return err
	}
	return more()
}

func (c *cluster) randomReads(out *column, state string, span uint64) error {
	n := c.requests / 4
	read := func() error { return c.read(n, chunk.BlockSize, func(int) uint64 { return c.anyBlock(span) }) }
	cost, err := c.cost("random reads", func() error { return c.warmUp(span, read) }, read)
	out.set(state+readCPU, cost.CPU/float64(n)*1e6, flat(1.5))
	out.set(state+": disk reads per random 4 KiB read", cost.Reads/float64(n), atMost(2))
	return err
}

func (c *cluster) randomWrites(out *column, state string, span uint64) error {
	write := func(n int) func() error {
		return func() error { return c.writeRandomly(c.ctx, n, 32, span) }
	}
	warmUp := func() error { return c.warmUp(span, write(c.requests/4)) } // the writes allocate the journal
	cost, err := c.cost("random writes", warmUp, write(c.requests))
	n := float64(c.requests)
	out.set(state+writeCPU, cost.CPU/n*1e6, flat(1.5))
	out.set(state+": KiB written per random 4 KiB write", cost.Written/n/kib, atMost(12))
	out.set(state+": flushes per random 4 KiB write", cost.Flushes/n, atMost(0.2))
	out.set(state+": checkpoints during these writes", cost.Checkpoints, noTarget)
	out.set(state+": memory beyond the cache, MiB", max(0, cost.Memory-float64(c.cache))/mib, atMost(fixedMemory/mib))
	out.set(state+": mapped files in memory, MiB", cost.Mapped/mib, noTarget)
	return err
}

// missedWrites measures the resync of a chunkserver that was down for a fixed number of writes. They
// go to the same chunks at every size.
func (c *cluster) missedWrites(out *column) error {
	var restarted counts
	cost, err := c.cost("restart and resync", func() error {
		return inOrder(
			func() error { _, err := c.stop(secondary); return err },
			func() error { return c.configure(2, 0, chunk.InSync, chunk.Out) },
			func() error { return c.writeRandomly(c.ctx, c.requests/100, 32, c.sizes[0]) },
		)
	}, func() error {
		return inOrder(
			func() error { return c.start(secondary) },
			func() error { return c.configure(2, 0, chunk.InSync, chunk.Syncing) },
			func() error { return c.awaitResync(copysets) },
			func() (err error) { restarted, err = c.nodes[secondary].counts(); return err },
			func() error { return c.configure(2, 0, chunk.InSync, chunk.InSync) },
		)
	})
	out.set("CPU from restart until in sync, s", restarted.CPU, flat(1.5))
	out.set("CPU of the primary meanwhile, s", cost.CPU, flat(1.5))
	return err
}

// deleteSnapshot deletes a snapshot after which few chunks were written.
func (c *cluster) deleteSnapshot(out *column) error {
	const written = 4 // chunks
	c.seq++
	if _, err := c.cost("writes after a snapshot", nil, func() error { return c.writeRandomly(c.ctx, 100, 1, min(c.size, written*chunk.Size)) }); err != nil {
		return err
	}
	visited := 0
	cost, err := c.cost("snapshot deletion", nil, func() (err error) { visited, err = c.purge(c.seq); return err })
	out.set("deleting a snapshot next to 4 written chunks: chunks purged", float64(visited), atMost(written))
	out.set("deleting that snapshot: CPU, ms", cost.CPU*1e3, flat(2))
	return err
}

// stopAfterFlatten measures how long the chunkservers take to stop right after a large flatten.
func (c *cluster) stopAfterFlatten(out *column) error {
	var flattened time.Time
	_, err := c.cost("flatten", nil, func() error {
		defer func() { flattened = time.Now() }()
		return c.flatten(volume+1, min(c.size, maxFlattened))
	})
	out.set("stopping both chunkservers after a flatten of up to 176 GiB, s", time.Since(flattened).Seconds(), atMost(10))
	return err
}

// spaceReport measures the first space report after a restart.
func (c *cluster) spaceReport(out *column) error {
	req := wire.Space{Pool: copysets, Volumes: []wire.SpaceOf{{ID: volume, Root: volume, UpTo: c.seq}}}
	for id := range chunk.CopysetID(copysets) {
		req.Copysets = append(req.Copysets, id)
	}
	cost, err := c.cost("space report", nil, func() error {
		for {
			var answer wire.Spaced
			if err := c.askPrimary(wire.KindSpace, req, &answer); err != nil || answer.Next == 0 {
				return err
			}
			req.From = answer.Next
		}
	})
	out.set("aged: CPU for the first space report after a restart, ms", cost.CPU*1e3, flat(2))
	return err
}

// agedRounds continues the aging for two rounds, through the network.
func (c *cluster) agedRounds(out *column, span uint64) error {
	round := func() error {
		if err := c.writeRandomly(c.ctx, writesPerRound(span), 32, span); err != nil {
			return err
		}
		c.seq++
		_, err := c.purge(c.oldest + 1)
		return err
	}
	cost, err := c.cost("two more rounds", nil, func() error { return inOrder(round, round) })
	out.set("aged: CPU per chunk for one round, ms", cost.CPU/2/float64(span/chunk.Size)*1e3, atMost(3))
	out.set("aged: memory beyond the cache, MiB", max(0, cost.Memory-float64(c.cache))/mib, atMost(fixedMemory/mib))
	return err
}

// diskUse measures the space per byte of live data once compaction is idle.
func (c *cluster) diskUse(out *column, state string) error {
	c.progress("compaction")
	idle, err := c.prepare(job{Compact: true}, primary)
	if err != nil || c.discard {
		return err
	}
	f, err := footprintOf(c.dirOf(primary))
	out.set(state+": disk use per byte of live data", (f.data+f.metadata)/idle.Used, atMost(1.1))
	return err
}

// deleteAll deletes all snapshots and lets compaction finish.
func (c *cluster) deleteAll() error {
	_, err := c.cost("deletion of all snapshots", nil, func() error {
		_, err := c.purge(c.seq)
		return err
	})
	if err == nil {
		_, err = c.prepare(job{Compact: true}, primary)
	}
	return err
}

// startNewcomer starts a chunkserver with an empty store.
func (c *cluster) startNewcomer() error {
	if err := os.RemoveAll(c.dirOf(newcomer)); err != nil {
		return err
	}
	if _, err := c.prepare(job{}, newcomer); err != nil {
		return err
	}
	return c.start(newcomer)
}

// rebuild copies the first n copysets to a new chunkserver, and returns what that costs it.
func (c *cluster) rebuild(n int) (cost counts, err error) {
	var before counts
	_, err = c.cost("rebuild", c.startNewcomer, func() error {
		return inOrder(
			func() (err error) { before, err = c.nodes[newcomer].counts(); return err },
			func() error { return c.configure(3, n, chunk.InSync, chunk.InSync, chunk.Syncing) },
			func() error { return c.awaitResync(n) },
			func() (err error) { cost, err = c.stop(newcomer); return err },
		)
	})
	return cost.since(before), err
}

func (c *cluster) agedRebuild(out *column) error {
	cost, err := c.rebuild(int(min(copysets, max(1, copysets*maxRebuilt/c.size))))
	out.set("aged rebuild: bytes written per byte of data", cost.Written/cost.Received, atMost(1.2))
	out.set("aged rebuild: journal syncs per MiB", cost.Syncs/cost.Received*mib, atMost(1))
	out.set("aged rebuild: CPU per GiB, s", cost.CPU/cost.Received*gib, noTarget)
	return err
}
