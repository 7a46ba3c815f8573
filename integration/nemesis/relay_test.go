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
