package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// job is a fio workload that runs on localsnap and on its peers.
type job struct {
	name    string
	options string // for fio
	partial bool   // it writes parts of 4 KiB blocks
	beside  string // options of an unmeasured background job
	rotate  bool   // snapshots are created and deleted meanwhile
	fresh   bool   // each run writes to a new, empty volume
	once    bool   // it ends after one pass over the volume
	rebuild bool   // it replaces a drive, instead of running fio

	neighbor neighbor // none if zero
	// volume returns the volume for one run, if that is not plainVolume.
	volume func(*localsnap, context.Context) (string, error)
}

func (j job) writes() bool {
	return strings.Contains(j.options, "write") || strings.Contains(j.options, "randrw")
}

// journals reports whether the job's data may pass through the journal.
func (j job) journals() bool { return j.writes() && !strings.Contains(j.options, "--bs=1m") }

func (j job) hasNeighbor() bool { return j.neighbor != neighbor{} }

// Options of several jobs.
const (
	write1  = "--rw=randwrite --bs=4k"
	write32 = "--rw=randwrite --bs=4k --iodepth=32"
	read1   = "--rw=randread --bs=4k"
	read32  = "--rw=randread --bs=4k --iodepth=32"
	// A log moves to the next chunk after 32 writes, so that a short run does not depend on where one primary is.
	log     = "--rw=write --fsync=1 --zonemode=strided --zonerange=16m"
	commits = log + " --bs=8k --zonesize=256k"
)

// modelJobs returns the jobs for model drives. The rebuild precedes the new volumes and the neighbor's, so that
// it copies the same amount in each system.
func modelJobs() []job {
	return append([]job{
		{name: "4k read d1", options: read1},
		{name: "4k read d32", options: read32},
		{name: "32k read d32", options: "--rw=randread --bs=32k --iodepth=32"},
		{name: "1m read d8", options: "--rw=read --bs=1m --iodepth=8"},
		{name: "1m write d1", options: "--rw=write --bs=1m"},
		{name: "1m write d8", options: "--rw=write --bs=1m --iodepth=8"},
		{name: "128k write d8", options: "--rw=write --bs=128k --iodepth=8"},
		{name: "128k write d64", options: "--rw=write --bs=128k --iodepth=64"},
		{name: "log 8k fsync", options: commits},
		{name: "4k write d1", options: write1},
		{name: "small writes beside reads", options: write1 + " --ramp_time=1", beside: read32 + " --norandommap"},
		{name: "4k write d32", options: write32},
		{name: "rebuild", rebuild: true},
		{name: "new volume, 1m write d8", options: "--rw=write --bs=1m --iodepth=8", fresh: true},
		{name: "new volume, 1m write d32", options: "--rw=write --bs=1m --iodepth=32", fresh: true},
	}, neighborJobs()...)
}

// jobs returns the jobs for volumes of size MiB. The order matters: reads follow the random writes that
// fragment the volume.
func jobs(size int) []job {
	base := func(*localsnap, context.Context) (string, error) { return baseVolume, nil }
	return []job{
		{name: "4k write d1", options: write1},
		{name: "4k write d32", options: write32},
		{name: "16k write d8", options: "--rw=randwrite --bs=16k --iodepth=8"},
		{name: "log 8k fsync", options: commits},
		{name: "log 512 fsync", options: log + " --bs=512 --zonesize=16k", partial: true},
		{name: "4k unaligned write d8", options: "--rw=randwrite --bs=4k --blockalign=512 --iodepth=8", partial: true},
		{name: "8k mixed hot d16", options: "--rw=randrw --rwmixread=70 --bs=8k --iodepth=16 --random_distribution=zipf:1.1"},
		{name: "4k read d1", options: read1},
		{name: "4k read d32", options: read32},
		{name: "1m read d8", options: "--rw=read --bs=1m --iodepth=8"},
		{name: "128k write d8", options: "--rw=write --bs=128k --iodepth=8"},
		{name: "128k random write d8", options: "--rw=randwrite --bs=128k --iodepth=8"},
		{name: "1m write d8", options: "--rw=write --bs=1m --iodepth=8"},
		{name: "small writes beside large ones", options: fmt.Sprintf("%s --size=%dm --ramp_time=1", write1, size/2),
			beside: fmt.Sprintf("--rw=write --bs=1m --iodepth=8 --offset=%dm --size=%[1]dm", size/2)},
		{name: "small writes, rotating snapshots", options: write32, volume: base, rotate: true},
		{name: "small writes, fresh clone", options: write1, volume: (*localsnap).clone},
		{name: "small reads, fresh clone", options: read32, volume: (*localsnap).clone},
	}
}

// rotateSnapshots snapshots the base volume twice a second, and retains the last four, until stop is
// called.
func (l *localsnap) rotateSnapshots(ctx context.Context) (stop func() error) {
	const period, retain = 500 * time.Millisecond, 4
	stopping, ended := make(chan struct{}), make(chan error, 1)
	rotate := func() error {
		tick := time.NewTicker(period)
		defer tick.Stop()
		for {
			name, err := l.snapshot(ctx)
			l.rotating = append(l.rotating, name)
			if err == nil && len(l.rotating) > retain {
				err = l.api.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: user, File: baseVolume, Name: l.rotating[0]})
				l.rotating = l.rotating[1:]
			}
			if err != nil {
				return err
			}
			select {
			case <-stopping:
				return nil
			case <-tick.C:
			}
		}
	}
	go func() { ended <- rotate() }()
	return func() error {
		close(stopping)
		return <-ended
	}
}

// clone creates a clone of the base volume.
func (l *localsnap) clone(ctx context.Context) (string, error) {
	name, err := l.snapshot(ctx)
	if err != nil {
		return "", err
	}
	clone := "/clone-" + name
	_, err = l.api.Clone(ctx, client.CloneRequest{User: user, File: baseVolume, Name: name, Destination: clone})
	return clone, err
}

// snapshot creates a uniquely named snapshot of the base volume.
func (l *localsnap) snapshot(ctx context.Context) (name string, err error) {
	l.snapshots++
	name = "s" + strconv.Itoa(l.snapshots)
	return name, l.snapshotVolume(ctx, baseVolume, name)
}
