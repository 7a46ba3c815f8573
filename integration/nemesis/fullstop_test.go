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
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	agedVolume = "/aged"
	agedBytes  = 24 << 20 // parts of two chunks
	agedRounds = 8
	agedKept   = 4 // snapshots
	agedClones = 3
)

// servedFormat is the metadata format of the oldest version with which this one works.
const servedFormat = 15

// TestFullStop upgrades a cluster of any release after kill -9, while one metadata server stays dead. Each chunkserver
// is killed again while it converts its directory. Every volume and snapshot reads back identical, also from a replica
// that is rebuilt afterward.
func TestFullStop(t *testing.T) {
	if *previous == "" {
		t.Skip("runs with make chaos")
	}
	needNamespaces(t)
	f := startFleet(t, layout{chunkservers: 3, gateways: 2, program: os.Getenv(previousVariable)})
	f.whole(patient)
	want := f.age(rand.New(rand.NewPCG(*seed, 0)))

	// The administrator forgets a gateway that has a writer.
	const held = "/held"
	forgotten := f.gateways[1]
	f.createVolume(held)
	writer := f.open(forgotten, held)
	defer writer.close()
	want[held] = bytes.Repeat([]byte{0x5a}, chunk.MaxOp)
	must(t, writer.writeAt(want[held], 0))

	if tooOld := f.format() < servedFormat; tooOld {
		f.tryOneNewServer()
	} else {
		forgotten.kill()
	}

	stopped := slices.Concat(f.gateways[:1], f.chunkservers, f.servers)
	for _, p := range stopped {
		p.kill()
		p.program = os.Getenv(binaryVariable)
	}
	for _, p := range slices.Concat(f.servers[:2], f.gateways[:1]) {
		p.start()
	}
	for _, p := range f.chunkservers {
		f.interruptConversion(p)
	}

	f.awaitConversions()
	f.whole(2 * patient)
	f.readsAs(want)
	if forgotten.runs() {
		f.awaitLog(forgotten, bothWays)
	}

	f.servers[2].start()
	polltest.AwaitWithin(t, patient, "the newest format", func() bool { return f.format() == fsm.Format })
	f.rebuildKeepsSharing()
	f.readsAs(want)
	f.verify()
}

// bothWays is a part of each refusal of a version that is too old.
const bothWays = "upgrade all machines to 0.14.0 first, or stop all of them"

// tryOneNewServer starts this version on one follower of a cluster that is too old, and then goes back.
func (f *fleet) tryOneNewServer() {
	leader := f.leader()
	followers := slices.DeleteFunc(slices.Clone(f.servers), func(p *process) bool { return p == leader })
	tried, other := followers[0], followers[1]

	tried.program = os.Getenv(binaryVariable)
	tried.restart()
	f.awaitLog(tried, bothWays)

	tried.program = os.Getenv(previousVariable)
	tried.restart()
	other.kill() // so that the next change needs the server that has gone back
	f.createVolume("/after-the-way-back")
	other.start()
}

// awaitLog waits until a process has logged a text.
func (f *fleet) awaitLog(p *process, text string) {
	f.t.Helper()
	polltest.AwaitWithin(f.t, patient, p.name+" to log "+text, func() bool {
		logged, _ := os.ReadFile(p.log) // a missing file has no such text
		return bytes.Contains(logged, []byte(text))
	})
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

// interruptConversion starts a stopped chunkserver, kills it as soon as it has an index, and starts it again.
func (f *fleet) interruptConversion(p *process) {
	p.start()
	// Poll often, so that the kill arrives before the conversion ends.
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	err := sleep.Until(ctx, time.Millisecond, func() (bool, error) {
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
