package cluster

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/cluster/internal/raftlog"
)

// A power failure strikes below package raftlog, at one of the writes or flushes of raft.db or its journal. Unlike
// after a crash, the log gets no further write, and each sector that is not flushed keeps its old or its new content.

var errPowerFailure = errors.New("power failure")

const sectorSize = 512

// planPowerFailure lets the power fail at one of a member's next writes or flushes. It prefers a leader, and
// slows its disk, so that the followers get entries that are still pending there.
func (tr *trial) planPowerFailure(r *rand.Rand) {
	leaders, all := tr.leaders(), tr.all()
	m := pick(r, all...)
	if len(leaders) > 0 && r.IntN(3) > 0 {
		m = all[slices.IndexFunc(all, func(m *trialMember) bool { return m.id == leaders[0].self.ID })]
		m.mu.Lock()
		m.writeTime = pick(r, 20*time.Millisecond, 200*time.Millisecond)
		m.mu.Unlock()
	}

	strike := m.losePower
	if r.IntN(4) == 0 {
		strike = tr.blackOut
	}
	if p := m.power.Load(); p != nil {
		p.plan(1+r.IntN(10), strike)
	}
}

// blackOut cuts the power of all members.
func (tr *trial) blackOut() {
	tr.count("blackouts")
	for _, m := range tr.all() {
		m.losePower()
	}
}

// losePower turns the member's devices off, and stops the member.
func (m *trialMember) losePower() {
	if p := m.power.Load(); p != nil {
		p.turnOff()
	}
	if n := m.node.Load(); n != nil {
		m.trial.event("%s loses its power", m.id)
		m.trial.count("power failures")
		n.disk.fail(errPowerFailure)
	}
}

// recordIfPending records an entry whose write a power failure has interrupted, if Raft counts it as stored.
func (m *trialMember) recordIfPending(l *raft.Log) {
	n := m.node.Load()
	if n == nil {
		return
	}
	if m.trial.leaderOf(l.Term) == m.id && n.raft.LastIndex() >= l.Index {
		m.interrupted.CompareAndSwap(nil, &entryID{l.Index, l.Term})
	}
}

// powerOn puts a log that has just been opened on volatileDevices, and reports its entries to the referee.
func (m *trialMember) powerOn(log disk) disk {
	m.mu.Lock()
	r := rand.New(rand.NewPCG(m.trial.seed, m.random.Uint64()))
	m.mu.Unlock()
	power := &powerSupply{trial: m.trial, outage: atMost(r, 2*time.Second), random: r}
	m.power.Store(power)
	log.(*raftlog.Log).WrapDevice(func(file raftlog.Device) raftlog.Device {
		return &volatileDevice{Device: file, powerSupply: power, flushed: make(map[int64][]byte)}
	})

	if log.(*raftlog.Log).BadCopies() > 0 {
		m.trial.count("bad copies in a journal")
	}

	first, _ := log.FirstIndex() // the member finds a corrupt log itself
	last, _ := log.LastIndex()
	for index := first; index <= last; index++ {
		if l := new(raft.Log); log.GetLog(index, l) == nil {
			m.trial.flushedEntries(m.id, []*raft.Log{l})
		}
	}

	if entry := m.interrupted.Swap(nil); entry != nil {
		m.countFate(*entry)
	}
	return log
}

// countFate counts what has become of an entry that was pending at a power failure.
func (m *trialMember) countFate(entry entryID) {
	holders := m.trial.holders(entry)
	if slices.Contains(holders, m.id) {
		m.trial.count("surviving entries")
		return
	}

	m.trial.event("%s has lost its pending entry %d/%d, which is durable at %v", m.id, entry.index, entry.term, holders)
	m.trial.count("vanished entries")
	if len(holders) > 0 {
		m.trial.count("vanished entries that a follower has")
	}
}

// A powerSupply feeds the devices of one start of a member.
type powerSupply struct {
	trial  *trial
	outage time.Duration // for which the member stays down after a power failure

	journaled atomic.Bool // the log has started its journal

	mu      sync.Mutex
	random  *rand.Rand
	failsIn int // writes and flushes until strike is called; 0 for never
	strike  func()
	off     bool
}

func (p *powerSupply) plan(operations int, strike func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failsIn, p.strike = operations, strike
}

func (p *powerSupply) turnOff() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.off = true
}

func (p *powerSupply) isOff() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.off
}

// operate runs a write or a flush, unless the power fails before it.
func (p *powerSupply) operate(operation func() error) error {
	p.mu.Lock()
	due, strike := p.failsIn == 1, p.strike
	p.failsIn = max(0, p.failsIn-1)
	p.mu.Unlock()
	if due && p.trial.faults.Err() == nil {
		strike()
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.off {
		return errPowerFailure
	}
	return operation()
}

// A volatileDevice is a file of the log whose writes are safe from a power failure only after a flush. It takes no
// time, because raftlog holds a mutex during a write, and a wait for a mutex would stop the virtual clock.
type volatileDevice struct {
	raftlog.Device
	*powerSupply // its mutex also guards flushed

	flushed map[int64][]byte // by offset, the durable content of the sectors that were written since the last flush
}

// WriteAt gets whole pages.
func (d *volatileDevice) WriteAt(p []byte, offset int64) (n int, err error) {
	err = d.operate(func() error {
		old := make([]byte, len(p)) // stays zero past the end of the file
		if _, err := d.ReadAt(old, offset); err != nil && err != io.EOF {
			return err
		}
		for at := 0; at < len(old); at += sectorSize {
			if sector := offset + int64(at); d.flushed[sector] == nil {
				d.flushed[sector] = old[at : at+sectorSize]
			}
		}

		n, err = d.Device.WriteAt(p, offset)
		return err
	})
	return n, err
}

func (d *volatileDevice) Sync() error {
	return d.operate(func() error {
		clear(d.flushed)
		return nil
	})
}

// Close leaves the file as the next start would find it.
func (d *volatileDevice) Close() (err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.off {
		err = d.revertSomeSectorsLocked()
	}
	return errors.Join(err, d.Device.Close())
}

func (d *volatileDevice) revertSomeSectorsLocked() error {
	written := make([]byte, sectorSize)
	for _, offset := range slices.Sorted(maps.Keys(d.flushed)) {
		if _, err := d.ReadAt(written, offset); err != nil {
			return err
		}

		switch old := d.flushed[offset]; {
		case bytes.Equal(old, written):
		case d.random.IntN(2) == 0:
			d.trial.count("new sectors")
		default:
			d.trial.count("old sectors")
			if _, err := d.Device.WriteAt(old, offset); err != nil {
				return err
			}
		}
	}
	return nil
}
