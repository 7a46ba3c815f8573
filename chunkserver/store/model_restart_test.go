package store

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

func (r *run) options() Options {
	o := small
	o.FS = r.disk
	o.SegmentBytes = 32 << 10 << r.rng.IntN(3)
	if r.large {
		o.SegmentBytes = 640 << 10
	}
	o.CacheBytes = int64(r.rng.IntN(2)) << 20 // with 0 nothing stays that needn't
	if o.CacheBytes == 0 {
		o.CacheBytes = 1
	}
	if r.rng.IntN(3) == 0 {
		o.CacheBytes = 16 << 20 // write-back batches of several parts
	}
	o.OpenFiles = 1 + r.rng.IntN(4)
	if r.crowded {
		o.ReserveBytes = 128 << 20 * reserveShare // more than the queued records can need, because the test does not call Admit
	}
	return o
}

// open opens the store, through as many losses of power as there are.
func (r *run) open() {
	for {
		s, err := Open("", r.options())
		if err == nil {
			r.s = s
			if r.resumed() {
				return
			}
			s.Close()
		}
		if !r.disk.Lost() {
			r.errorf("open: %v", err)
			r.t.FailNow()
		}
		r.note("%s during recovery", r.disk.Crash(r.rng))
		if !r.finishing && r.rng.IntN(2) == 0 {
			r.disk.CutAfter(1 + r.rng.IntN(10))
		}
	}
}

func (r *run) openTwin() {
	d := vfstest.NewDisk()
	d.RefuseLinks(true)
	o := onDisk(d)
	o.SegmentBytes = 640 << 10
	var err error
	if r.twin, err = Open("", o); err != nil {
		r.errorf("open the twin: %v", err)
		r.t.FailNow()
	}
}

// advance has the store use slots.
func (r *run) advance() {
	if !r.s.useSlots.Load() {
		r.note("slots are used from now on")
		r.tolerate(r.s.Advance(slotted))
	}
}

// rot damages a block of some layer, or makes it unreadable.
func (r *run) rot() {
	name, block := r.disk.SomeBlock(r.rng, files.Dir)
	if r.rng.IntN(2) == 0 && r.s.useSlots.Load() {
		name, block = r.inSomeSlot()
	}
	if name == "" {
		return
	}
	r.note("block %d of %s is damaged", block, name)
	if r.rng.IntN(2) == 0 {
		r.disk.Corrupt(name, block*chunk.BlockSize)
	} else {
		r.disk.Spoil(name, block)
	}
}

// inSomeSlot returns a block in a slot from which nothing has to be sent again, whatever happens:
// with that a store would not open.
func (r *run) inSomeSlot() (name string, block int64) {
	if err := r.s.Checkpoint(context.Background()); err != nil {
		r.tolerate(err)
		return "", 0
	}
	r.s.histories.mu.Lock()
	sent := r.s.histories.sent()
	r.s.histories.mu.Unlock()
	pages := r.disk.Unshared()[files.SlotFile]
	slices.Sort(pages)
	pages = slices.DeleteFunc(pages, func(page int64) bool {
		_, needed := sent[slots.ID(page/chunk.PartBlocks+1)]
		return needed
	})
	if len(pages) == 0 {
		return "", 0
	}
	return files.SlotFile, pages[r.rng.IntN(len(pages))]
}

// crowd simulates other processes using up or releasing the resources that the store needs.
func (r *run) crowd() {
	switch r.rng.IntN(6) {
	case 0:
		r.s.fillReserve() // as every few seconds
		r.disk.Occupy(true)
		r.note("the disk is full; the reserve has %d files", r.s.reserve.Room().Files)
	case 1, 2:
		r.disk.Occupy(false)
		r.note("the disk has room")
	case 3:
		n := 1 + r.rng.IntN(4)
		r.disk.Exhaust(n)
		r.note("no file descriptor for %d opens", n)
	}
}

// repaired reports whether err is a DamageError, and repairs the block if so.
func (r *run) repaired(err error) bool {
	var damage *DamageError
	if !r.rotting || !errors.As(err, &damage) || r.disk.Lost() {
		return false
	}
	r.note("repair of %v", damage)
	content, err := r.twin.Block(damage.Ref, damage.Seq, damage.Block)
	if err != nil {
		r.errorf("%v; the twin: %v", damage, err)
		return false
	}
	r.disk.Permit(func() { err = r.s.Repair(damage.Ref, damage.Seq, damage.Block, content) })
	r.tolerate(err)
	return true
}

// tolerate accepts that something failed because the power went.
func (r *run) tolerate(err error) {
	if err == nil {
		return
	}
	if !r.disk.Lost() {
		r.errorf("%v", err)
		return
	}
	r.recover()
}

func (r *run) restart() {
	r.note("restart")
	if err := r.s.Close(); err != nil {
		r.tolerate(err)
		return
	}
	r.open()
	r.checkStates(r.s.Copysets())
}

// recover restarts after a power failure with no operation in flight.
func (r *run) recover() {
	r.restartAfterLoss()
	states := r.s.Copysets()
	for _, state := range states {
		if state.Last != r.last[state.Copyset] {
			r.errorf("copyset %d ended at %d, after the loss of power at %d", state.Copyset, r.last[state.Copyset], state.Last)
		}
	}
	r.checkStates(states)
}

func (r *run) restartAfterLoss() {
	r.s.Close()
	r.note("%s", r.disk.Crash(r.rng))
	if !r.finishing && r.rng.IntN(4) == 0 {
		r.disk.CutAfter(1 + r.rng.IntN(10))
	}
	r.open()
	if r.rng.IntN(2) == 0 {
		r.disk.CutAfter(0)
	}
}

// checkStates compares the recovered copyset states with the issued operations.
func (r *run) checkStates(states []chunk.CopysetState) {
	for _, state := range states {
		i := state.Copyset
		if state.Promised < r.promised[i] {
			r.errorf("copyset %d: epoch %d was promised, found %d", i, r.promised[i], state.Promised)
		}
		r.promised[i] = state.Promised
		if len(state.Tail) != int(state.Last-state.Commit) {
			r.errorf("copyset %d: %d entries between %d and %d", i, len(state.Tail), state.Commit, state.Last)
		}
		if state.Commit > r.commit[i] {
			r.errorf("copyset %d: committed up to %d, found %d", i, r.commit[i], state.Commit)
		}
		for _, e := range state.Tail {
			want := r.entries[i][e.LSN]
			if !bytes.Equal(e.Op.AppendHeader(nil), want.Op.AppendHeader(nil)) || !bytes.Equal(e.Op.Data, want.Op.Data) ||
				e.Epoch != want.Epoch || e.Commit != want.Commit {
				r.errorf("copyset %d: entry %d differs in the tail", i, e.LSN)
			}
		}
		if diff := cmp.Diff(r.tokens[i], state.Tokens); diff != "" {
			r.errorf("copyset %d: tokens: %s", i, diff)
		}
	}
}

func (r *run) checkpoint() {
	r.note("checkpoint")
	if err := r.s.Checkpoint(context.Background()); err != nil {
		r.tolerate(err)
		return
	}
	if err := wasted(r.disk, r.s); err != nil {
		r.errorf("%v", err)
	}
}

func (r *run) promise(i int) {
	done := make(chan error, 1)
	epoch := r.promised[i] + 1
	err := r.s.Promise(context.Background(), chunk.CopysetID(i), epoch, func(err error) { done <- err })
	if err == nil {
		err = <-done
	}
	if err == nil {
		r.promised[i] = epoch
	}
	r.tolerate(err)
}
