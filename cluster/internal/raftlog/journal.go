package raftlog

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// These limits of the tail bound the time of a checkpoint, and what a drive can lose unnoticed.
const (
	maxTailEntries = 1024
	maxTailAge     = time.Second
)

// keyGeneration is the stable key with the generation of the valid frames. While it is absent or 0, raft.db
// alone is the log.
var keyGeneration = []byte("localsnap journal")

// ErrNoJournal means that the journal's file cannot be created. The log works without it.
var ErrNoJournal = errors.New("cannot create the log's journal")

// A tail has the entries that are durable only in the journal. They continue those of raft.db.
type tail struct {
	mu      sync.RWMutex // changes also need Log.mu
	entries []*raft.Log
	began   time.Time // when it got its first entry
}

// get returns the entries. Later changes of the tail do not affect the result.
func (t *tail) get() []*raft.Log {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.entries
}

func (t *tail) add(entries []*raft.Log) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.entries) == 0 {
		t.began = time.Now()
	}
	t.entries = append(t.entries, entries...)
}

func (t *tail) clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.entries = nil
}

// StartJournal makes appends take one flush, until Close. The caller must first ensure that no version without
// the journal will use the log. Any error other than ErrNoJournal is a failed write.
func (l *Log) StartJournal() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil || l.journal.Load() != nil {
		return l.err
	}

	j, err := createJournal(JournalPath(l.file.path))
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoJournal, err)
	}
	j.disk = l.wrap(j.disk)
	l.journal.Store(j)
	return l.setGenerationLocked(j.generation)
}

// JournalIsLost reports whether the journal is in use, and its file was deleted or replaced. The log then
// survives a Close, but not a crash.
func (l *Log) JournalIsLost() bool {
	j := l.journal.Load()
	lost := j != nil && j.isLost()
	return lost && l.journal.Load() == j // otherwise Close has removed the file
}

// BadCopies returns the number of corrupt labels and frames that Open has found in the journal. Each had an intact copy.
func (l *Log) BadCopies() int { return l.badCopies }

// loadTail reads the entries that a crash has left in the journal.
func (l *Log) loadTail() error {
	generation, err := l.store.GetUint64(keyGeneration)
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return err
	}
	if generation == 0 {
		return nil
	}

	last, err := l.store.LastIndex()
	if err != nil {
		return err
	}
	found, err := replayJournal(JournalPath(l.file.path), generation, last)
	if err != nil {
		return err
	}

	l.file.journaled = true
	l.badCopies = found.badCopies
	l.tail.add(found.entries)
	return nil
}

// fitsFrame reports whether entries can go to the journal. A replay finds only frames that continue raft.db.
func (l *Log) fitsFrame(entries []*raft.Log) bool {
	last, err := l.LastIndex()
	if err != nil || last == 0 || len(entries) == 0 {
		return false
	}

	for i, e := range entries {
		if e.Index != last+1+uint64(i) {
			return false
		}
	}
	return frameLen(entries) <= maxFrameLen
}

// appendLocked stores entries while the log has a journal.
func (l *Log) appendLocked(j *journalFile, entries []*raft.Log) error {
	if !l.fitsFrame(entries) {
		storeDirectly := func() error { return l.commitLocked(l.storing(entries), l.settleLocked) }
		return l.runLocked(l.checkpointLocked, storeDirectly)
	}

	if !j.hasRoom(entries) || len(l.tail.get())+len(entries) > maxTailEntries {
		if err := l.checkpointLocked(); err != nil {
			return err
		}
	}
	if err := l.runLocked(l.file.checkSize, func() error { return j.append(entries) }); err != nil {
		return err
	}

	l.tail.add(entries)
	l.settleAfterLocked(min(idleDelay, maxTailAge-time.Since(l.tail.began)))
	return nil
}

// deleteLocked deletes entries while the log has a journal.
func (l *Log) deleteLocked(j *journalFile, first, last uint64) error {
	if err := l.checkpointLocked(); err != nil {
		return err
	}
	end, err := l.store.LastIndex()
	if err != nil {
		return err
	}

	if last >= end { // the old frames would continue the shorter log
		j.generation++
		if err := l.setGenerationLocked(j.generation); err != nil {
			return err
		}
	}
	return l.commitLocked(l.deleting(first, last), l.settleLocked)
}

// checkpointLocked moves the tail to raft.db. Both meta pages have it before a later frame overwrites it.
func (l *Log) checkpointLocked() error {
	entries := l.tail.get()
	if len(entries) == 0 {
		return l.err
	}
	if err := l.commitLocked(l.storing(entries), l.settleLocked); err != nil {
		return err
	}

	l.tail.clear()
	if j := l.journal.Load(); j != nil {
		j.rewind()
	}
	return nil
}

// setGenerationLocked invalidates all frames of other generations. The tail must be empty.
func (l *Log) setGenerationLocked(generation uint64) error {
	l.file.journaled = generation != 0
	return l.commitLocked(func() error { return l.store.SetUint64(keyGeneration, generation) }, l.settleLocked)
}

// endJournalLocked makes raft.db the whole log again, and removes the journal. After an error, both files remain.
func (l *Log) endJournalLocked() error {
	if !l.file.journaled {
		return l.err
	}
	if err := l.runLocked(l.checkpointLocked, func() error { return l.setGenerationLocked(0) }); err != nil {
		return err
	}

	j := l.journal.Swap(nil)
	if j == nil || !j.isLost() { // a file that has replaced the journal may belong to another log
		_ = os.Remove(JournalPath(l.file.path)) // a leftover is never replayed, and StartJournal replaces it
	}
	return nil
}
