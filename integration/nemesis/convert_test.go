package nemesis

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/internal/poll"
	"github.com/localsnap/localsnap/internal/poll/polltest"
)

const (
	agedVolume = "/aged"
	agedBytes  = 24 << 20 // parts of two chunks
	agedRounds = 8
	agedKept   = 4 // snapshots
	agedClones = 3
)

// TestConversion upgrades a cluster whose directories the previous version has aged, one process at a
// time and under load. Each chunkserver is killed while it converts its directory. Every volume and
// snapshot reads back identical, also from a replica that is rebuilt afterward.
func TestConversion(t *testing.T) {
	if *previous == "" {
		t.Skip("runs with make chaos")
	}
	needNamespaces(t)
	s := begin(t, layout{chunkservers: 3, gateways: 1, reconnect: true, program: os.Getenv(previousVariable)}, 2)
	want := s.age(rand.New(rand.NewPCG(*seed, 0)))
	// The new versions resync from the old ones, and serve them, under an old leader.
	for _, p := range s.chunkservers {
		s.interruptConversion(p)
		s.writer.goOn()
		s.whole(2 * patient)
		s.readsAs(want)
	}
	for _, p := range slices.Concat(s.gateways, s.servers) {
		p.program = os.Getenv(binaryVariable)
		p.restart()
		s.writer.goOn()
		s.whole(2 * patient)
	}
	s.awaitConversions()
	s.whole(2 * patient)
	s.readsAs(want)

	s.fio.stop()
	s.writer.stop()
	s.rebuildKeepsSharing()
	s.readsAs(want)
	s.end()
}

// age fills a volume, rotates snapshots under random writes, and flattens clones of the oldest one
// left. It returns the content of each export.
func (f *fleet) age(random *rand.Rand) (want map[string][]byte) {
	f.createVolume(agedVolume)
	head, want := make([]byte, agedBytes), make(map[string][]byte)
	write := func(d *disk, content []byte, off, n int) {
		for i := range content[off : off+n] {
			content[off+i] = byte(random.Uint32())
		}
		must(f.t, d.writeAt(content[off:off+n], uint64(off)))
	}
	scatter := func(d *disk, content []byte) {
		for range 40 {
			write(d, content, random.IntN(agedBytes/chunk.BlockSize)*chunk.BlockSize, chunk.BlockSize)
		}
	}
	d := f.open(f.gateways[0], agedVolume)
	for off := 0; off < agedBytes; off += chunk.MaxOp {
		write(d, head, off, chunk.MaxOp)
	}
	name := func(round int) string { return fmt.Sprint("s", round) }
	for round := range agedRounds {
		scatter(d, head)
		f.snapshot(agedVolume, name(round))
		want[agedVolume+"@"+name(round)] = bytes.Clone(head)
		if round >= agedKept {
			f.removeSnapshot(agedVolume, name(round-agedKept))
			delete(want, agedVolume+"@"+name(round-agedKept))
		}
	}
	d.close()
	want[agedVolume] = head
	for i := range agedClones {
		path, source := fmt.Sprint("/clone", i), name(agedRounds-agedKept)
		f.flattenedClone(source, path)
		want[path] = bytes.Clone(want[agedVolume+"@"+source])
		d := f.open(f.gateways[0], path)
		scatter(d, want[path])
		d.close()
	}
	return want
}

func (f *fleet) flattenedClone(snapshot, path string) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	_, err := f.api.Clone(ctx, client.CloneRequest{User: user, File: agedVolume, Name: snapshot, Destination: path})
	must(f.t, err)
	must(f.t, f.api.Flatten(ctx, client.FlattenRequest{User: user, File: path}))
	polltest.AwaitWithin(f.t, patient, path+" to be flattened", func() bool {
		reply, err := f.api.ListFile(ctx, client.ListFileRequest{User: user, File: path})
		return err == nil && reply.FileInfos[0].Status == 0
	})
}

// readsAs checks the content of exports.
func (f *fleet) readsAs(want map[string][]byte) {
	f.t.Helper()
	got := make([]byte, chunk.MaxOp)
	for _, export := range slices.Sorted(maps.Keys(want)) {
		d := f.open(f.gateways[0], export)
		for off := 0; off < len(want[export]); off += len(got) {
			must(f.t, d.readAt(got, uint64(off)))
			if !bytes.Equal(got, want[export][off:off+len(got)]) {
				f.t.Fatalf("%s differs in the MiB at offset %d", export, off)
			}
		}
		d.close()
	}
}

// listed returns the leader's view of the chunkservers, or nil.
func (f *fleet) listed() []client.Chunkserver {
	ctx, cancel := context.WithTimeout(f.t.Context(), 10*time.Second)
	defer cancel()
	reply, _ := f.api.ListChunkservers(ctx, client.ListChunkserversRequest{})
	return reply.Chunkservers
}

// interruptConversion starts the new version on a directory, kills it as soon as it has created
// its index, and starts it again.
func (f *fleet) interruptConversion(p *process) {
	p.stop()
	p.program = os.Getenv(binaryVariable)
	p.start()
	// Poll often, so that the kill arrives before the conversion ends.
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	err := poll.Until(ctx, time.Millisecond, func() (bool, error) {
		_, err := os.Stat(p.dir + "/index.db")
		return err == nil, nil
	})
	if err != nil {
		f.t.Fatalf("%s does not convert its directory: %v", p.name, err)
	}
	p.kill()
	p.start()
}

// awaitConversions waits until all directories have the newest format, and no layer files.
func (f *fleet) awaitConversions() {
	f.t.Helper()
	polltest.AwaitWithin(f.t, 5*patient, "all directories to be converted", func() bool {
		all := f.listed()
		return len(all) == len(f.chunkservers) && !slices.ContainsFunc(all, func(c client.Chunkserver) bool { return c.Converting || c.Format != store.Newest })
	})
}

// rebuildKeepsSharing replaces a chunkserver's disk, and checks that the new one uses no more space
// than the others.
func (f *fleet) rebuildKeepsSharing() {
	f.t.Helper()
	p := f.chunkservers[0]
	all := f.listed()
	old := all[slices.IndexFunc(all, func(c client.Chunkserver) bool { return c.Address == p.address+":"+chunkPort })]
	p.stop()
	must(f.t, os.RemoveAll(p.dir))
	p.start()
	must(f.t, f.api.DrainChunkserver(f.t.Context(), client.DrainChunkserverRequest{ID: old.ID}))
	polltest.AwaitWithin(f.t, 3*patient, "the rebuild", func() bool {
		all = f.listed()
		return slices.ContainsFunc(all, func(c client.Chunkserver) bool { return c.ID == old.ID && c.Copysets == 0 }) && f.inSync()
	})
	defer func() {
		if f.t.Failed() {
			f.t.Logf("chunkservers: %+v", f.listed())
		}
	}()
	// Shared blocks count once for each clone until the next checkpoint.
	polltest.AwaitWithin(f.t, patient, fmt.Sprintf("the rebuilt chunkserver to use about %d bytes, like the old one", old.Used), func() bool {
		now := f.listed()
		return len(now) == len(all) && now[len(now)-1].Used <= old.Used+agedBytes/2
	})
}
