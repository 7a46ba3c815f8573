package cluster

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/internal/raftlog"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A trialMember is a member of a trial, over all its restarts.
type trialMember struct {
	trial    *trial
	id, dir  string
	joins    bool
	node     atomic.Pointer[Node] // nil while it is down
	port     atomic.Int32
	restarts chan plannedRestart
	writing  chan struct{} // full during a write, of which bbolt too runs one at a time

	damage  trialDamage               // used only by run
	flip    atomic.Pointer[rand.Rand] // set while a flip is planned
	flipped atomic.Bool               // the open state has a flipped bit

	power       atomic.Pointer[powerSupply] // of the latest start
	interrupted atomic.Pointer[entryID]     // the first pending entry at a power failure, until the next start

	mu         sync.Mutex
	random     *rand.Rand
	writeTime  time.Duration // the longest
	hangsUntil time.Time     // writes wait until then
	crashIn    int           // steps of the disk until a crash; 0 for none
}

type plannedRestart struct {
	clean bool // the member yields and closes its files
	moves bool // it returns at another address
	down  time.Duration

	damage *rand.Rand // if not nil, chooses a file to damage
}

var errPlannedCrash = errors.New("planned crash")

func (tr *trial) newMember(joins bool) *trialMember {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	number := len(tr.members)
	m := &trialMember{
		trial: tr, id: fmt.Sprint("m", number), dir: filepath.Join(tr.t.TempDir(), "member"), joins: joins,
		restarts: make(chan plannedRestart), writing: make(chan struct{}, 1), random: rand.New(rand.NewPCG(tr.seed, uint64(100+number))),
	}
	m.damage = trialDamage{older: make(map[string][]byte), intact: make(map[string][]byte)}
	tr.members = append(tr.members, m)
	return m
}

func (m *trialMember) server() Server {
	return located(m.id, fmt.Sprintf("%s:%d", m.id, 1+m.port.Load()))
}

func (m *trialMember) slowDisk(r *rand.Rand) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.writeTime = pick(r, 0, 0, 20*time.Millisecond, 200*time.Millisecond, time.Second)
}

// hangDisk makes the member's writes wait for some time, which may exceed DiskTimeout.
func (m *trialMember) hangDisk(d time.Duration) {
	if m.node.Load() == nil { // it may be closing, which gives up on such a disk
		return
	}

	m.trial.event("the disk of %s hangs for %v", m.id, d)
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Now().After(m.hangsUntil) {
		m.hangsUntil = time.Now().Add(d)
	}
}

// endOfHang returns the time at which the disk's latest hang ends. It is zero if there was none.
func (m *trialMember) endOfHang() time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.hangsUntil
}

// pause stops the member's network, disk, role and state machine for a while. Its timers fire, as they would
// when a paused process continues.
func (m *trialMember) pause(r *rand.Rand) { m.trial.net.pause(m.id, atMost(r, 3*time.Second)) }

func (m *trialMember) planCrash(r *rand.Rand) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.crashIn = 1 + r.IntN(10)
}

func (m *trialMember) planRestart(r *rand.Rand) {
	longest := pick(r, time.Second, time.Second, 15*time.Second)
	select {
	case m.restarts <- plannedRestart{clean: r.IntN(2) == 0, moves: r.IntN(3) == 0, down: atMost(r, longest)}:
	default: // it is down
	}
}

// config returns the member's configuration. Its operator knows the current addresses of the others.
func (m *trialMember) config() Config {
	tr := m.trial
	level := slog.LevelInfo
	if *trialDebug {
		level = slog.LevelDebug
	}
	c := Config{
		ID: m.id, Dir: m.dir, Locate: located, SnapshotAfter: tr.keep, ElectionTimeout: tr.electionTimeout(),
		Log:      slog.New(slog.NewTextHandler(tr.referee, &slog.HandlerOptions{Level: level, ReplaceAttr: omitTime})).With("at", m.id),
		Listener: tr.net.listen(m.server().Raft),
		Dial:     tr.net.dialer(m.server()),
		disk:     func(d disk) disk { return trialDisk{m.powerOn(d), m} },
		machine:  func(f raft.BatchingFSM) raft.BatchingFSM { return &trialMachine{BatchingFSM: f, member: m} },
	}
	for _, other := range tr.all() {
		if !other.joins || other == m {
			c.Servers = append(c.Servers, other.server())
		} else if other.port.Load() > 0 {
			c.Near = append(c.Near, other.server().Raft)
		}
	}
	if m.joins {
		c.Join = func() (uuid.UUID, error) { return tr.cluster, nil }
	}
	return c
}

func omitTime(_ []string, a slog.Attr) slog.Attr {
	if a.Key == slog.TimeKey {
		return slog.Attr{}
	}
	return a
}

// run keeps the member running until the trial ends, or the member has been removed.
func (m *trialMember) run() {
	tr := m.trial
	for tr.life.Err() == nil {
		state := filepath.Join(m.dir, "fsm.db")
		saved, _ := os.ReadFile(state) // nil before the first start
		next, err := m.runOnce()
		flipped := m.flipped.Swap(false)
		switch {
		case errors.Is(err, ErrExpelled):
			return
		case errors.Is(err, errPlannedCrash):
			tr.count("crashes")
		case errors.Is(err, errPowerFailure):
			next = plannedRestart{down: m.power.Load().outage}
		case flipped && errors.As(err, new(corruptState)):
			tr.count("rebuilds")
			continue
		case errors.As(err, new(inventory.StallError)) && !m.endOfHang().IsZero():
			tr.count("fatal hangs")
		case m.repairFile(err):
			tr.count("refused files")
			continue
		case err != nil:
			tr.violated("%s stops: %v", m.id, err)
			return
		}
		if !next.clean && saved != nil {
			os.WriteFile(state, saved, 0o600) // a real crash saves no state
		}
		if next.damage != nil {
			m.damageFile(next.damage)
		}
		if next.moves {
			tr.count("moves")
			m.port.Add(1)
		}
		_ = sleep.For(tr.faults, next.down)
	}
}

// runOnce runs the member until it fails or is to restart.
func (m *trialMember) runOnce() (next plannedRestart, err error) {
	tr := m.trial
	n, err := Open(m.config())
	if err != nil {
		return next, err
	}
	delete(m.damage.intact, logPath(n.config)) // the start has rewritten a bad meta page
	delete(m.damage.intact, journalPath(n.config))
	tr.event("%s starts at %s", m.id, n.self.Raft)
	n.raft.RegisterObserver(raft.NewObserver(nil, false, m.observe))
	m.node.Store(n)
	resigned := n.guards.NextResignation()
	select {
	case next = <-m.restarts:
		tr.count("restarts")
	case err = <-n.Failed():
	case <-tr.life.Done():
		err = n.disk.err()
	}
	tr.event("%s stops: %+v, %v", m.id, next, err)
	select {
	case <-resigned:
		tr.count("resignations")
	default:
	}
	m.node.Store(nil)
	if !next.clean {
		n.leave()
	}
	// Without a journal, a bad meta page after a power failure may lose an entry.
	damagesAfterOutage := next.damage != nil && !next.clean && m.power.Load().journaled.Load()
	if damagesAfterOutage {
		m.power.Load().turnOff()
	}
	closable := m.endOfHang().Add(-n.config.DiskTimeout / 2) // an earlier Close would give up, and leave the files locked
	_ = sleep.For(tr.faults, time.Until(closable))
	closeErr := n.Close()
	if closeErr != nil && !errors.Is(closeErr, errPowerFailure) {
		tr.violated("%s does not close: %v", m.id, closeErr)
	}
	if err == nil && m.power.Load().isOff() && !damagesAfterOutage { // the power has failed during a planned restart
		err = errPowerFailure
	}
	return next, err
}

// observe is the filter of an observer, and selects nothing. The library calls it in its main loop, so it can
// delay that loop, which a leader's writes in the background do not.
func (m *trialMember) observe(o *raft.Observation) bool {
	tr := m.trial
	switch event := o.Data.(type) {
	case raft.RaftState:
		if event == raft.Leader {
			tr.elected(m.id, o.Raft.CurrentTerm())
		}
	case raft.LeaderObservation: // it precedes a change of the role, so a paused leader does not step down
		if !m.mayShutDown() {
			tr.net.awaitRunning(m.id)
		}
	case raft.PeerObservation: // a new leader appends its first entry once it replicates to its last peer
		peers := slices.DeleteFunc(slices.Clone(o.Raft.GetConfiguration().Configuration().Servers),
			func(s raft.Server) bool { return string(s.ID) == m.id })
		if len(peers) > 0 && event.Peer.ID == peers[len(peers)-1].ID {
			tr.net.healSoon()
		}
	}
	return false
}

// mayShutDown reports whether the member is stopping, has failed or has lost its vote. The library's shutdown
// calls observe while it holds a mutex, and a wait for that mutex would stop the virtual clock.
func (m *trialMember) mayShutDown() bool {
	n := m.node.Load()
	if n == nil || n.disk.err() != nil {
		return true
	}
	self, listed := n.raftMember(m.id)
	return !listed || !self.votes()
}

// trialDisk is slow, hangs, crashes before or after a write, and reports its writes to the referee.
type trialDisk struct {
	disk
	member *trialMember
}

// step returns the time that the next step of a write takes, and whether the member crashes after it.
func (d trialDisk) step() (took time.Duration, crash bool) {
	m := d.member
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.trial.faults.Err() != nil {
		return 0, false
	}
	if m.crashIn > 0 {
		m.crashIn--
		crash = m.crashIn == 0
	}
	return max(atMost(m.random, m.writeTime/2), time.Until(m.hangsUntil)), crash
}

// write runs op between two steps, so that a crash can come before it, or before its caller learns of it.
func (d trialDisk) write(what string, op func() error) error {
	m, tr := d.member, d.member.trial
	m.writing <- struct{}{}
	defer func() { <-m.writing }()
	for _, when := range []string{"before", "after"} {
		took, crash := d.step()
		_ = sleep.For(tr.faults, took)
		tr.net.awaitRunning(m.id)
		if crash {
			tr.event("%s crashes %s it writes %s", m.id, when, what)
			return errPlannedCrash
		}
		if when == "after" {
			break
		}
		if err := op(); err != nil {
			return err
		}
	}
	return nil
}

func (d trialDisk) Set(key, value []byte) error {
	return d.write(string(key), func() error {
		err := d.disk.Set(key, value)
		if err == nil && string(key) == "CurrentTerm" { // a power failure may undo a write that has not returned
			d.member.trial.storedTerm(d.member.id, binary.BigEndian.Uint64(value))
		}
		return err
	})
}

// StartJournal sometimes finds no space, so that the faults also strike members without a journal.
func (d trialDisk) StartJournal() error {
	d.member.mu.Lock()
	full := d.member.random.IntN(3) == 0
	d.member.mu.Unlock()
	if full {
		return raftlog.ErrNoJournal
	}

	return d.write("a journal", func() error {
		err := d.disk.StartJournal()
		d.member.power.Load().journaled.Store(err == nil)
		return err
	})
}

func (d trialDisk) StoreLogs(logs []*raft.Log) error {
	err := d.write("entries", func() error {
		var previous raft.Log // stays zero if the log does not have it
		_ = d.disk.GetLog(logs[0].Index-1, &previous)
		d.member.trial.storedEntries(d.member.id, previous.Term, logs)
		if err := d.disk.StoreLogs(logs); err != nil {
			return err
		}
		d.member.trial.flushedEntries(d.member.id, logs)
		return nil
	})
	if errors.Is(err, errPowerFailure) {
		d.member.recordIfPending(logs[0])
	}
	return err
}

func (d trialDisk) DeleteRange(first, last uint64) error {
	return d.write("a deletion", func() error {
		d.member.trial.event("%s deletes the entries %d to %d", d.member.id, first, last)
		if end, _ := d.disk.LastIndex(); last >= end {
			d.member.trial.count("truncations")
		}
		return d.disk.DeleteRange(first, last)
	})
}

func (d trialDisk) GetLog(index uint64, l *raft.Log) error {
	d.member.trial.net.awaitRunning(d.member.id)
	return d.disk.GetLog(index, l)
}

// trialMachine reports to the referee what a member applies.
type trialMachine struct {
	raft.BatchingFSM
	member  *trialMember
	reached uint64 // index of the last entry; 0 after a start or a snapshot
}

func (m *trialMachine) ApplyBatch(logs []*raft.Log) []any {
	tr := m.member.trial
	tr.net.awaitRunning(m.member.id)
	for _, l := range logs {
		for skipped := m.reached + 1; m.reached > 0 && skipped < l.Index; skipped++ {
			tr.applied(m.member.id, &raft.Log{Index: skipped, Type: raft.LogNoop})
		}
		tr.checkDurable(m.member.id, l)
		tr.applied(m.member.id, l)
		m.reached = l.Index
	}
	m.member.flipIfPlanned()
	return m.BatchingFSM.ApplyBatch(logs)
}

func (m *trialMachine) Restore(r io.ReadCloser) error {
	tr := m.member.trial
	tr.net.awaitRunning(m.member.id)
	tr.event("%s installs a snapshot", m.member.id)
	tr.count("installed snapshots")
	m.reached = 0
	return m.BatchingFSM.Restore(r)
}
