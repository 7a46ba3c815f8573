package nemesis

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// One secondary relays large writes to the other. If the link between them is slow or cut, the primary
// must send the data itself, and keep both.
func TestLinkBetweenSecondaries(t *testing.T) {
	needLong(t)
	for what, fail := range map[string]func(a, b *host) error{
		"slow": func(a, b *host) error { return errors.Join(a.throttle(b), b.throttle(a)) },
		"cut":  func(a, b *host) error { return a.cutFrom(b) },
	} {
		t.Run(what, func(t *testing.T) {
			s := begin(t, layout{chunkservers: 3, gateways: 1}, 8)
			primary, a, b := s.chunkservers[0], s.chunkservers[1], s.chunkservers[2]
			s.createVolume("/large")
			large := s.open(s.gateways[0], "/large")
			s.calm()
			before := s.ledBy(primary)
			s.survives("the link between two secondaries is "+what, silenceLimit, func() {
				must(t, fail(a.host, b.host))
				must(t, writeEachChunk(large))
			}, func() {
				s.checkKept(before)
				must(t, errors.Join(a.heal(), b.heal()))
			})
			log, err := os.ReadFile(primary.log)
			must(t, err)
			if !bytes.Contains(log, []byte("sending them directly")) {
				t.Error("the primary never stopped relaying")
			}
			s.end()
		})
	}
}

// A node's gateway gives large writes to its own chunkserver, so the primary does not send them back.
// With -previous, the nodes are upgraded one at a time.
func TestNodesUnderLargeWrites(t *testing.T) {
	l := layout{nodes: true, reconnect: true}
	if *previous == "" {
		needLong(t)
	} else {
		needNamespaces(t)
		l.program = os.Getenv(previousVariable)
	}
	s := begin(t, l, 8)
	s.whole(patient)
	writer := s.gateways[0]
	for _, node := range []*process{s.servers[1], writer, s.servers[2]} {
		node.program = os.Getenv(binaryVariable)
		s.survives(node.name+" is killed", 2*silenceLimit, func() { node.kill(); node.start() }, func() {})
	}
	a, b := s.servers[1], s.servers[2]
	s.survives("the other nodes lose their link", 2*silenceLimit, func() { must(t, a.cutFrom(b.host)) }, func() { must(t, a.heal()) })
	s.end()

	s.createVolume("/large")
	large := s.open(writer, "/large")
	s.calm()
	must(t, writeEachChunk(large)) // connects to all primaries
	before, err := writer.received(t.Context())
	must(t, err)
	for off := uint64(0); off < large.size; off += chunk.Size {
		must(t, large.writeAt(make([]byte, chunk.MaxOp), off))
	}
	after, err := writer.received(t.Context())
	must(t, err)
	if written := large.size / chunk.Size * chunk.MaxOp; after-before > written/10 {
		t.Errorf("the writer's machine received %d bytes while it wrote %d", after-before, written)
	}
}

// writeEachChunk makes the largest write to each chunk of a volume, all at once.
func writeEachChunk(d *disk) error {
	var writes errgroup.Group
	for off := uint64(0); off < d.size; off += chunk.Size {
		writes.Go(func() error { return d.writeAt(bytes.Repeat([]byte{byte(off/chunk.Size) + 1}, chunk.MaxOp), off) })
	}
	return writes.Wait()
}

// ledBy returns the copysets whose primary is a chunkserver.
func (f *fleet) ledBy(primary *process) []client.Copyset {
	id := f.idOf(primary)
	led := slices.DeleteFunc(f.copysets(), func(set client.Copyset) bool { return set.Primary != id })
	if len(led) == 0 {
		f.t.Fatalf("%s is the primary of no copyset", primary.name)
	}
	return led
}

// checkKept checks that some copysets still have their configurations.
func (f *fleet) checkKept(before []client.Copyset) {
	for _, now := range f.copysets() {
		i := slices.IndexFunc(before, func(set client.Copyset) bool { return set.ID == now.ID })
		if i >= 0 && before[i].Epoch != now.Epoch {
			f.t.Errorf("copyset %d has changed from %+v to %+v", now.ID, before[i], now)
		}
	}
}
