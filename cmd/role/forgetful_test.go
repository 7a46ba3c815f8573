package role

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var (
	forgetSeed  = testseed.Flag("forget-seed", "first seed of TestForgetfulDrives")
	forgetSeeds = flag.Uint64("forget-seeds", 1, "seeds of TestForgetfulDrives; 24 in a row play every kind of failure")
)

// A powerFailure is a cluster in which some drives lose their last flushed writes. /hot is being written at that time,
// and /cold is not.
type powerFailure struct {
	*views
	rng    *rand.Rand
	drives []*vfstest.Disk

	replicas   int
	forgetful  int  // the first few drives
	lateBoot   bool // of the last drive
	outOfOrder bool
}

// After at most the command that doctor names, the replicas are identical, and have every write since the recovery.
func TestForgetfulDrives(t *testing.T) {
	tier.Full(t)
	parallelOnManyCores(t)
	for seed := *forgetSeed; seed < *forgetSeed+*forgetSeeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				p := &powerFailure{
					rng:       rand.New(rand.NewPCG(seed, 0)),
					forgetful: 1 + int(seed%3), lateBoot: seed/3%2 == 0, replicas: 3 - int(seed/6%2), outOfOrder: seed/12%2 == 1,
				}
				p.begin(t)
				safe := p.failPower()
				p.restart()
				p.checkOlderBlocks(safe)
				p.compare()

				// The final check of the stores accepts no lost block, not even in a layer that newer writes hide.
				p.delete("/hot")
				p.purgeTrash()
				time.Sleep(scrubTime)
				p.expectReadable()
			})
		})
	}
}

func (p *powerFailure) begin(t *testing.T) {
	f := startServers(t, Server{}, nil)
	f.chunkservers, f.stores = make([]*running, devChunkservers), make(map[int]store.Options)
	for i := range f.chunkservers {
		p.drives = append(p.drives, vfstest.NewDisk())
		// One segment holds all writes. A drive that keeps the removal of a segment, but loses the checkpoint before it,
		// needs an operator.
		f.stores[i] = store.Options{FS: p.drives[i], SegmentBytes: 16 * mib, CheckpointBytes: 2 * mib, ReserveBytes: mib, ScrubBytes: -1}
		f.startChunkserver(i)
		f.awaitRegistered(chunk.ChunkserverID(i + 1))
	}
	f.session = connectGateway(t, address.Controls(f.addresses), "gateway", nil)
	ctx, cancel := context.WithTimeout(t.Context(), 5*patience)
	t.Cleanup(cancel)
	p.views = f.views(ctx)
	p.awaitWhole()
	p.must(p.users.SetPool(ctx, client.SetPoolRequest{Name: fsm.DefaultPool, Replicas: uint64(p.replicas), Confirm: true}), "set the replica count")
	p.awaitReplicas()

	for i := range uint64(64) {
		p.places = append(p.places, i%16*chunk.Size+i/16*chunk.PartSize)
	}
	for _, path := range []string{"/cold", "/hot"} {
		p.create(path, 1)
		p.write(path, p.places...)
	}
	p.detach("/cold")
	p.writeFor(time.Second, 600) // enough for a checkpoint
}

// writeFor overwrites n random places of /hot within some time.
func (p *powerFailure) writeFor(d time.Duration, n int) {
	for range n {
		p.write("/hot", pick(p.rng, p.places))
		time.Sleep(d / time.Duration(n))
	}
}

// failPower stops all chunkservers, and returns the content of /hot that no recovery may go back beyond.
func (p *powerFailure) failPower() (safe content) {
	safe = maps.Clone(p.volumes["/hot"].head)
	var since []*vfstest.Moment
	for _, d := range p.drives {
		since = append(since, d.Now())
	}
	p.writeFor(pick(p.rng, []time.Duration{100, 100, 200, 1000, 5000})*time.Millisecond, 20+p.rng.IntN(300))

	for _, d := range p.drives {
		d.CutAfter(1)
	}
	for i, d := range p.drives {
		_ = p.chunkservers[i].Stop() // its drive has no power
		p.chunkservers[i] = nil
		switch {
		case i >= p.forgetful:
			d.Lose(p.rng)
		case p.outOfOrder:
			d.ForgetSome(p.rng, since[i], pick(p.rng, []float64{0.02, 0.2, 0.7}))
		default:
			d.ForgetAll(p.rng, since[i])
		}
	}
	p.failLeader() // it forgets the positions that it has not recorded yet

	if oneOfThree := p.forgetful == 1 && p.replicas == 3; oneOfThree {
		return maps.Clone(p.volumes["/hot"].head)
	}
	return safe
}

// restart starts the chunkservers, follows doctor's advice, and overwrites the first half of the places of /hot. A late
// drive starts after those writes, unless doctor asks for it.
func (p *powerFailure) restart() {
	const late, settleTime = 2, 20 * time.Second
	p.startChunkserver(0)
	p.startChunkserver(1)
	if p.lateBoot {
		time.Sleep(settleTime)
	}
	if !p.lateBoot || p.lossToAccept() != nil {
		p.startChunkserver(late)
		time.Sleep(settleTime)
	}
	if lost := p.lossToAccept(); lost != nil {
		_, err := p.users.AcceptLoss(p.ctx, client.AcceptLossRequest{ID: lost, Confirm: true})
		p.must(err, "accept the loss")
	}

	hot := p.volumes["/hot"]
	_ = hot.writer.Close(p.ctx) // an accepted loss has ended its attachment
	hot.writer = nil
	rewritten := p.places[:len(p.places)/2]
	p.write("/hot", rewritten...)
	for range 20 { // so that the history outgrows the lost one
		p.write("/hot", rewritten[:16]...)
	}
	if p.chunkservers[late] == nil {
		p.startChunkserver(late)
	}

	p.awaitReplicas()
	time.Sleep(2 * scrubTime)
	if n := p.countDiffering(); n > 0 {
		p.t.Fatalf("the replicas of %d copysets differ", n)
	}
}

// lossToAccept returns the chunkservers whose loss doctor advises to accept, or nil.
func (p *powerFailure) lossToAccept() []string {
	for _, f := range p.findings() {
		for _, a := range f.Actions {
			if a.Do == doctor.AcceptLoss {
				return a.IDs
			}
		}
	}
	return nil
}

func (p *powerFailure) awaitReplicas() {
	p.t.Helper()
	stale := func(m chunk.Member) bool { return m.State != chunk.InSync }
	complete := func(set chunk.Copyset) bool {
		return len(set.Members) == p.replicas && !slices.ContainsFunc(set.Members, stale)
	}
	p.await("all replicas to be in sync", func() bool { return p.every(complete) })
}

// checkOlderBlocks checks that each place that was not written since the recovery has a version that is at least as new
// as the safe one. It may also be unreadable, if the cluster reports that. The model then adopts what it has found.
func (p *powerFailure) checkOlderBlocks(safe content) {
	hot := p.volumes["/hot"]
	listed, err := p.users.ListChunkservers(p.ctx, client.ListChunkserversRequest{})
	p.must(err, "list the unreadable ranges")
	mayLoseBlocks := p.outOfOrder && p.forgetful >= p.replicas-1

	for _, at := range p.places[len(p.places)/2:] {
		covers := func(r client.UnreadableRange) bool {
			return r.File == "/hot" && r.Offset <= at && at < r.Offset+r.Length
		}
		got, err := hot.writer.Read(p.ctx, at, chunk.BlockSize)
		if errors.Is(err, chunk.ErrDamaged) && mayLoseBlocks && slices.ContainsFunc(listed.Unreadable, covers) {
			p.write("/hot", at)
			continue
		}
		p.must(err, "read at %d", at)

		stamp := binary.LittleEndian.Uint64(got) >> 16
		if !bytes.Equal(got, block(stamp)) || stamp < safe[at] || stamp > hot.head[at] {
			p.t.Fatalf("the block at %d has stamp %d, want one from %d to %d", at, stamp, safe[at], hot.head[at])
		}
		hot.head[at] = stamp
	}
}

// countDiffering runs copyset verify.
func (v *views) countDiffering() (n int) {
	reply, err := v.users.ListCopysets(v.ctx, client.ListCopysetsRequest{Verify: true})
	v.must(err, "verify the copysets")
	for _, set := range reply.Copysets {
		if set.Copies == client.CopiesDiffer {
			n++
		}
	}
	return n
}

// One replica lacks a write without any trace in its history. copyset verify finds that, doctor names the range, and the
// cluster repairs it although its leader changes.
func TestDifferingReplicaIsRepaired(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startViews(t, chunk.Size)
		v.create("/v", 1)
		v.write("/v", chunk.Size)
		v.awaitWhole()
		time.Sleep(time.Second) // the members learn the commit point, so an ordinary resync skips the write
		v.stop(&v.chunkservers[0])
		v.eraseFirstParts(0)
		v.startChunkserver(0)
		time.Sleep(scrubTime)
		if n := v.countDiffering(); n != 1 {
			t.Fatalf("the replicas of %d copysets differ, want 1", n)
		}

		v.failLeader()
		names := func(f doctor.Finding) bool {
			return strings.HasPrefix(f.What, "replicas of volume /v have differed within 16") && strings.HasSuffix(f.What, "at offset 16777216")
		}
		v.await("doctor to name the range", func() bool { return slices.ContainsFunc(v.findings(), names) })
		time.Sleep(scrubTime)
		v.awaitWhole()
		if v.countDiffering() > 0 || slices.ContainsFunc(v.list(), func(c client.Chunkserver) bool { return c.Forgetful }) {
			t.Errorf("the replicas still differ, or a drive is blamed: %+v", v.findings())
		}
		v.compare()
	})
}

// eraseFirstParts erases the first part of a chunk in each replica of a stopped chunkserver.
func (v *views) eraseFirstParts(i int) {
	s, err := store.Open(v.chunkserverDir(i), v.storeOf(i))
	v.must(err, "open the store")
	for _, state := range s.Copysets() {
		chunks, err := s.Survey(state.Copyset, chunk.Ref{}, 1, 0)
		v.must(err, "list the chunks")
		for _, c := range chunks {
			empty := chunk.Copy{Part: chunk.Part{Ref: c.Ref, Seq: c.Layers[0].Seq}}
			v.must(s.Copy(v.ctx, state.Copyset, &empty, func(error) {}), "erase a part")
		}
	}
	v.must(s.Close(), "close the store")
}
