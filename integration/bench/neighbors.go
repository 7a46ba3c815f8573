package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

// A neighbor is a fio workload on neighborVolume, which competes with a job for the same drives.
type neighbor struct {
	pattern string // fio's --rw
	bytes   int    // of each request
	depth   int
	machine int // it uses this machine's gateway; the job uses that of machine 0
}

// options returns the fio arguments of the workload.
func (n neighbor) options() []string {
	return []string{"--rw=" + n.pattern, fmt.Sprint("--bs=", n.bytes), fmt.Sprint("--iodepth=", n.depth)}
}

// result returns the measurements in fio's report. It derives the rate from the bytes, because fio's own
// omits the requests that were queued at the end of the ramp.
func (n neighbor) result(files []report) result {
	r := average(files)
	r.rate = r.byteRate / float64(n.bytes)
	return r
}

// neighborJobs returns the jobs that show how two volumes share the drives.
func neighborJobs() []job {
	const fewCommits = commits + " --rate_iops=5"
	var (
		smallWrites = neighbor{pattern: "randwrite", bytes: 4 << 10, depth: 128}
		largeWrites = neighbor{pattern: "write", bytes: 1 << 20, depth: 32}
		smallReads  = neighbor{pattern: "randread", bytes: 4 << 10, depth: 128}
	)
	all := []job{{name: "commits, no neighbor", options: commits}}
	for _, pair := range []struct {
		name, options string
		neighbor      neighbor
	}{
		{"commits, neighbor writes 4k", commits, smallWrites},
		{"commits, neighbor writes 1m", commits, largeWrites},
		{"commits, neighbor reads 4k", commits, smallReads},
		{"reader, neighbor reads 4k", read1, smallReads},
		{"5 commits/s, neighbor writes 4k", fewCommits, smallWrites},
		{"5 commits/s, neighbor writes 1m", fewCommits, largeWrites},
		{"5 commits/s, neighbor reads 4k", fewCommits, smallReads},
	} {
		for machine, gateways := range []string{", 1 gateway", ", 2 gateways"} {
			pair.neighbor.machine = machine
			all = append(all, job{name: pair.name + gateways, options: pair.options, neighbor: pair.neighbor})
		}
	}
	return all
}

// sharing holds the measurements of one round of a job with a neighbor.
type sharing struct {
	job, neighbor result // while both run
	alone         result // of the neighbor
}

// measureSharing runs a job's neighbor alone, and then both together.
func (b *bench) measureSharing(ctx context.Context, j job, l *localsnap) (s sharing, err error) {
	if err := l.fillNeighbor(ctx); err != nil {
		return s, err
	}
	// The ramp omits the time in which queues and buffers fill.
	timed := slices.Concat(b.extent(), b.runtime(), []string{"--time_based", "--ramp_time=2"})
	first := slices.Concat(l.options(plainVolume), timed, strings.Fields(j.options))
	second := slices.Concat(l.optionsOn(j.neighbor.machine, neighborVolume), timed, j.neighbor.options())

	var alone, together []report
	err = b.withTimedDrives(ctx, l, func() (err error) {
		alone, err = fio(ctx, second)
		return err
	})
	if err != nil {
		return s, err
	}
	err = b.withTimedDrives(ctx, l, func() (err error) {
		together, err = fio(ctx, slices.Concat(first, []string{"--name=neighbor"}, second))
		return err
	})
	if err != nil {
		return s, err
	}
	return sharing{job: average(together[:1]), neighbor: j.neighbor.result(together[1:]), alone: j.neighbor.result(alone)}, nil
}

// fillNeighbor creates and fills neighborVolume, unless it exists. If it existed from the start, the rebuild
// would copy it too.
func (l *localsnap) fillNeighbor(ctx context.Context) error {
	if l.hasNeighbor {
		return nil
	}
	l.hasNeighbor = true
	if err := l.create(ctx, neighborVolume); err != nil {
		return err
	}
	return fill(ctx, l.size, l.options(neighborVolume))
}

// printSharing prints the rows of a job, of its neighbor, and of the neighbor alone. runs holds the results
// by system and round.
func printSharing(j job, systems []system, runs [][]sharing) {
	kept := func(s sharing) float64 { return s.neighbor.rate / s.alone.rate }
	for _, part := range []struct {
		name      string
		of        func(sharing) result
		showsKept bool
	}{
		{name: j.name, of: func(s sharing) result { return s.job }},
		{name: "  the neighbor", of: func(s sharing) result { return s.neighbor }, showsKept: true},
		{name: "  the neighbor alone", of: func(s sharing) result { return s.alone }},
	} {
		name := part.name
		for i, system := range systems {
			results := collect(runs[i], part.of)
			var ratio, remark string
			if i > 0 {
				ratio = compare(collect(runs[0], part.of), results)
			}
			if part.showsKept {
				remark = fmt.Sprintf("keeps %.2f", median(runs[i], kept))
			}
			printRow(name, system.name, rateCell(results), byteRateCell(results), ratio, latencyCell(results), "", "", "", "", remark)
			name = ""
		}
	}
}
