package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/sleep"
)

// The setup "clones" measures what clones and snapshots cost a volume, beside qcow2 files with the same history.
// qcow2 has one copy and no network, so each system is compared with its own plain volume.

const (
	chainLength   = 60
	snapshotCount = 300
	// agedPercent is the amount that all links of the chain write together, as a part of the volume's size. The
	// writes between the snapshots add up to the same amount.
	agedPercent = 30

	snapshottedVolume = "/snapshotted"
)

// cloneJobs returns the jobs of the setup. Reads come first, because writes replace the aged data.
//
// The page cache holds the scattered blocks after the first pass of large reads. A run of a fixed time would mix both
// kinds of pass, in a proportion that depends on the volume's size.
func cloneJobs() []job {
	const largeReads = "--rw=read --bs=1m --iodepth=8"
	return []job{
		{name: "4k read d32", options: read32},
		{name: "1m read d8, first pass", options: largeReads, once: true},
		{name: "1m read d8, later passes", options: largeReads + " --ramp_time=1"},
		{name: "4k write d32", options: write32},
		{name: "1m write d8", options: "--rw=write --bs=1m --iodepth=8"},
	}
}

// A cloner is a system that has snapshots and clones.
type cloner interface {
	create(ctx context.Context, volume string) error
	snapshotVolume(ctx context.Context, volume, name string) error
	// cloneVolume clones the current content of source, which must not change afterward.
	cloneVolume(ctx context.Context, source, clone string) error
	flatten(ctx context.Context, clone string) error
	// export returns the NBD URI of a volume. It is valid until the next call of any method.
	export(ctx context.Context, volume string) (uri string, err error)
}

// runClones prints the table of the setup.
func (b *bench) runClones(ctx context.Context, s setup) error {
	cluster, err := b.startLocalsnap(ctx, s, b.binary)
	if cluster != nil {
		defer cluster.stop()
	}
	if err != nil {
		return err
	}
	files := &qcow2{dir: b.dir, size: b.size}
	defer files.unexport()

	families := []*family{
		{name: "localsnap", cloner: cluster.(*localsnap), size: b.size},
		{name: "qcow2", cloner: files, size: b.size},
	}
	for _, f := range families {
		if err := f.build(ctx); err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
	}

	printHeader(s)
	for _, j := range b.jobs {
		for _, f := range families {
			named := j
			named.name += ", " + f.name
			if err := b.runJob(ctx, s, named, f.systems()); err != nil {
				return fmt.Errorf("%s: %w", named.name, err)
			}
		}
	}

	for _, f := range families {
		took, err := f.timeFlatten(ctx, b.rounds)
		if err != nil {
			return fmt.Errorf("flatten, %s: %w", f.name, err)
		}
		fmt.Printf("flatten of the chain, %s: median %v (%v to %v)\n", f.name, percentile(took, 0.5), slices.Min(took), slices.Max(took))
	}
	return nil
}

// A family is the volumes of one system: a plain one, a chain of clones, and one with many snapshots.
type family struct {
	cloner
	name   string
	size   int // MiB
	serial int // of the last clone or snapshot
}

const familyPlainVolume = "/plain"

// chainLink returns the volume that is depth clones away from the chain's filled root.
func chainLink(depth int) string { return fmt.Sprint("/link-", depth) }

// build creates the volumes. It omits the last clone and the last snapshot, because each run adds its own.
func (f *family) build(ctx context.Context) error {
	for _, volume := range []string{familyPlainVolume, chainLink(0), snapshottedVolume} {
		if err := f.createFilled(ctx, volume); err != nil {
			return err
		}
	}

	random := rand.New(rand.NewPCG(1, 1)) // all systems get the same writes
	for depth := 1; depth < chainLength; depth++ {
		if err := f.cloneVolume(ctx, chainLink(depth-1), chainLink(depth)); err != nil {
			return err
		}
		if err := f.age(ctx, chainLink(depth), chainLength, random); err != nil {
			return err
		}
	}

	for range snapshotCount - 1 {
		if _, err := f.newSnapshot(ctx); err != nil {
			return err
		}
		if err := f.age(ctx, snapshottedVolume, snapshotCount, random); err != nil {
			return err
		}
	}
	return nil
}

func (f *family) createFilled(ctx context.Context, volume string) error {
	if err := f.create(ctx, volume); err != nil {
		return err
	}
	options, err := f.options(ctx, volume)
	if err != nil {
		return err
	}
	return fill(ctx, f.size, options)
}

// options returns the fio arguments that select a volume.
func (f *family) options(ctx context.Context, volume string) ([]string, error) {
	uri, err := f.export(ctx, volume)
	return []string{"--ioengine=nbd", "--uri=" + uri}, err
}

// age overwrites the random blocks of one of several generations. It uses qemu-io, which starts faster than fio.
func (f *family) age(ctx context.Context, volume string, generations int, random *rand.Rand) error {
	uri, err := f.export(ctx, volume)
	if err != nil {
		return err
	}

	const blockSize = 4096
	blocks := f.size << 20 / blockSize
	args := []string{"--format=raw", "--cache=writeback", uri}
	for range blocks * agedPercent / 100 / generations {
		args = append(args, "-c", fmt.Sprintf("aio_write -q %d %d", random.IntN(blocks)*blockSize, blockSize))
	}
	args = append(args, "-c", "aio_flush")
	return execute(ctx, "qemu-io", args...)
}

// newClone returns an unwritten clone at a depth of the chain.
func (f *family) newClone(ctx context.Context, depth int) (volume string, err error) {
	f.serial++
	volume = fmt.Sprint("/clone-", f.serial)
	return volume, f.cloneVolume(ctx, chainLink(depth-1), volume)
}

// newSnapshot adds a snapshot to the volume that has many, and returns that volume.
func (f *family) newSnapshot(ctx context.Context) (volume string, err error) {
	f.serial++
	return snapshottedVolume, f.snapshotVolume(ctx, snapshottedVolume, fmt.Sprint("s", f.serial))
}

// systems returns the rows of a job. Each run gets a new clone or snapshot, so that it writes to shared blocks.
func (f *family) systems() []system {
	row := func(name string, volume func(context.Context) (string, error)) system {
		return system{name, member{family: f, volume: volume}}
	}
	return []system{
		row("plain volume", func(context.Context) (string, error) { return familyPlainVolume, nil }),
		row("clone", func(ctx context.Context) (string, error) { return f.newClone(ctx, 1) }),
		row(fmt.Sprint("chain of ", chainLength), func(ctx context.Context) (string, error) { return f.newClone(ctx, chainLength) }),
		row(fmt.Sprint(snapshotCount, " snapshots"), f.newSnapshot),
	}
}

// timeFlatten flattens a new clone at the end of the chain in each round.
func (f *family) timeFlatten(ctx context.Context, rounds int) (took []time.Duration, err error) {
	for range rounds {
		clone, err := f.newClone(ctx, chainLength)
		if err != nil {
			return nil, err
		}

		began := time.Now()
		if err := f.flatten(ctx, clone); err != nil {
			return nil, err
		}
		took = append(took, time.Since(began).Round(time.Millisecond))
	}
	return took, nil
}

// A member is the target for one kind of volume in a family.
type member struct {
	uncounted
	family *family
	volume func(context.Context) (string, error) // prepares the volume of one run
}

func (member) supports(job) bool { return true }

func (member) stop() {}

func (m member) open(ctx context.Context, _ job) ([]string, error) {
	volume, err := m.volume(ctx)
	if err != nil {
		return nil, err
	}
	return m.family.options(ctx, volume)
}

func (l *localsnap) snapshotVolume(ctx context.Context, volume, name string) error {
	_, err := l.api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: user, File: volume, Name: name})
	return err
}

func (l *localsnap) cloneVolume(ctx context.Context, source, clone string) error {
	const name = "cloned" // a repeated request returns the first snapshot
	if err := l.snapshotVolume(ctx, source, name); err != nil {
		return err
	}
	_, err := l.api.Clone(ctx, client.CloneRequest{User: user, File: source, Name: name, Destination: clone})
	return err
}

// flatten returns when the clone is independent.
func (l *localsnap) flatten(ctx context.Context, clone string) error {
	if err := l.api.Flatten(ctx, client.FlattenRequest{User: user, File: clone}); err != nil {
		return err
	}
	return sleep.Until(ctx, 10*time.Millisecond, func() (bool, error) {
		files, err := l.api.ListFile(ctx, client.ListFileRequest{User: user, File: clone})
		return len(files.FileInfos) == 1 && files.FileInfos[0].Status == client.FileDone, err
	})
}

func (l *localsnap) export(_ context.Context, volume string) (string, error) {
	return l.uri(0, volume), nil
}
