package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/fsm/internal/btree"
)

// The state is in memory, so a commit makes nothing durable. It only shows the changes to views, and it costs
// several times as much as a usual command. So Apply leaves its transaction open, and the next view commits it.
//
// That view waits for the commit, and for the command that is running. Apply keeps such waits short and rare:
//
//   - It commits what views are owed before each command that is not brief, so no view waits for such a command.
//   - It commits before it returns if a view has begun since the last Apply, because more views are then likely.
//   - It commits before it returns if the transaction has read maxPendingAccesses records, so that commits stay small.
//
// Each change of a client begins with a few lookups. Those use [FSM.Peek], which needs no commit.

// maxPendingAccesses is the work of some hundred brief commands.
const maxPendingAccesses = 32 << 10

// pending holds the applied entries that are not committed.
//
// While the transaction is owed, Apply and the readers take turns with it, under mu. Otherwise only Apply uses it,
// and readers use the last commit.
type pending struct {
	owed   atomic.Bool // it has entries that Apply has returned; only Apply sets this, and the transaction's end clears it
	viewed atomic.Bool // a view has begun since the last Apply

	mu      sync.Mutex   // acquired after FSM.mu and FSM.applying
	writer  *bolt.Writer // nil if no transaction is open
	checked *transaction // of writer
	tree    *btree.Tree  // the index with the changes of writer
	last    uint64       // index of the last entry in the transaction
}

// acquireIfOwed takes the turn with a transaction that is owed. If it succeeds, the caller must unlock p.mu.
func (p *pending) acquireIfOwed() (acquired bool) {
	if !p.owed.Load() {
		return false
	}

	p.mu.Lock()
	if !p.owed.Load() { // it was committed meanwhile
		p.mu.Unlock()
		return false
	}
	return true
}

// Peek is like View, for a few lookups. It delays Apply and other views. So fn must be brief, and must neither call
// the FSM nor take a lock.
func (f *FSM) Peek(fn func(*State) error) (err error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	defer f.recoverDamage(&err)

	p := &f.pending
	if !p.acquireIfOwed() {
		return f.viewCommitted(fn)
	}
	defer p.mu.Unlock()

	if err := f.failure(); err != nil {
		return err
	}

	p.checked.reportTo(&f.viewAccesses)
	defer p.checked.reportTo(&f.commandAccesses)
	return p.writer.Do(func(tx *bbolt.Tx) error {
		return fn(&State{tx: tx, tree: p.tree, checked: p.checked, receipts: f.receipts})
	})
}

// publish lets views see all entries that Apply has returned. The caller must hold f.mu.
func (f *FSM) publish() error {
	if !f.pending.acquireIfOwed() {
		return f.failure()
	}
	defer f.pending.mu.Unlock()
	return f.commit()
}

// finishApply ends an Apply. Each later view sees all its entries.
func (f *FSM) finishApply() error {
	p := &f.pending
	if p.acquireIfOwed() {
		defer p.mu.Unlock()
	}

	viewed := p.viewed.Swap(false)
	if err := f.failure(); err != nil || p.writer == nil {
		return err
	}

	full := p.checked.accesses >= maxPendingAccesses
	miscounts := p.checked.format < exactSpansFormat // such a format miscounts after many deletions in one transaction
	if viewed || full || miscounts {
		return f.commit()
	}

	p.checked.reportAccesses()
	f.size.countChanges(p.checked, p.tree)
	last := p.last // once the transaction is owed, a reader can end it
	p.owed.Store(true)
	f.applied.Store(last)
	return nil
}

// commit ends the open transaction. The caller must have the turn with it.
func (f *FSM) commit() error {
	err := f.change(func(s *State) error {
		s.checked.writeBackCounters()
		s.checked.reportAccesses()
		f.db.index.publish(s.tx, s.tree)
		return s.tx.Commit()
	})
	if err != nil {
		return err
	}

	f.db.noteRootsAfter(f.pending.checked.roots, f.pending.checked.opened)
	f.applied.Store(f.pending.last)
	f.size.countChanges(f.pending.checked, f.pending.tree)
	f.size.countPages(f.db)
	return f.pending.close()
}

// change calls fn in the open transaction, which it begins if necessary. The caller must have the turn with it.
// If fn fails or panics, the transaction may have a part of its change, so change discards it.
func (f *FSM) change(fn func(*State) error) (err error) {
	if err := f.failure(); err != nil {
		return err
	}

	p := &f.pending
	if p.writer == nil {
		if p.writer, err = f.db.BeginWriter(); err != nil {
			return err
		}
	}

	succeeded := false
	defer func() {
		if !succeeded {
			f.abort(err)
		}
	}()

	err = p.writer.Do(func(tx *bbolt.Tx) error {
		if p.checked == nil {
			p.checked, p.tree = newTransaction(tx, f.db.rootsOf(tx)), f.db.index.fork(tx)
			p.checked.progress = &f.commandAccesses
			p.checked.cacheCounters()
		}
		return fn(&State{tx: tx, tree: p.tree, checked: p.checked, receipts: f.receipts})
	})
	succeeded = err == nil
	return err
}

// abort discards the open transaction after a failure. If Apply has returned some of its entries, the state is
// then older than callers know it to be, so all later calls fail. cause is nil after a panic.
func (f *FSM) abort(cause error) {
	if f.pending.owed.Load() {
		cause = cmp.Or(cause, errors.New("a command has panicked"))
		f.failed.Store(new(fmt.Errorf("%s has lost its last changes: %w", f.path, cause)))
	}
	_ = f.pending.close() // the caller reports the first error
}

// close ends the transaction, if one is open, and discards what it has not committed.
func (p *pending) close() error {
	if p.writer == nil {
		return nil
	}

	err := p.writer.Close()
	p.writer, p.checked, p.tree = nil, nil, nil
	p.owed.Store(false) // last, because Apply may then go on without mu
	return err
}
