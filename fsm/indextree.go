package fsm

import (
	"errors"
	"sync/atomic"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/fsm/internal/btree"
)

// The index is a tree in memory, which a server derives from the records when it loads a state. A read-write
// transaction changes a fork of the last commit's tree, and publishes that fork with its own commit. So an aborted
// transaction leaves no trace, and each view gets the records and the tree of one commit.

// indexTree returns the index for one access.
func (s *State) indexTree() *btree.Tree {
	if s.trial != nil {
		return s.trial.tree
	}
	s.countAccess()
	return s.tree
}

// countAccess counts the use of an index entry like that of a record, so that a long scan shows progress and can be interrupted.
func (s *State) countAccess() {
	if s.trial == nil {
		s.transaction().countAccess()
	}
}

// walkIndex calls fn for all index entries, and verifies the tree.
func (s *State) walkIndex(fn func(key, value []byte)) {
	s.indexTree().Walk(func(key, value []byte) {
		s.countAccess()
		fn(key, value)
	})
}

// eachEntry calls add for all index entries that the records call for. It calls misplaced for each record that is not under its own key.
func (s *State) eachEntry(add func(indexEntry), misplaced func(table string, key []byte)) {
	for _, t := range recordTypes {
		for key, data := range s.bucket(t.table).withPrefix(nil) {
			ownKey, entries := t.decode(data)
			if string(ownKey) != string(key) {
				misplaced(t.table, key)
			}

			for _, e := range entries {
				if s.hasIndex(e.index) {
					add(e)
				}
			}
		}
	}
}

// deriveIndex builds the index of a state that has just been loaded. It ignores a misplaced record, and two records with
// the same entry. Only a bug of an older format causes those, on all servers alike, so none could start. [FSM.Check] reports them.
func (db database) deriveIndex() error {
	return db.view(func(s *State) error {
		var builder btree.Builder
		add := func(e indexEntry) { builder.Add(new(keyBuffer).of(e.index, e.group, e.key), []byte(e.value)) }
		s.eachEntry(add, func(string, []byte) {})

		tree, _ := builder.Build()
		db.index.reset(tree)
		return nil
	})
}

// indexVersions has the trees of the last two commits. It is safe for concurrent use by readers and one writer.
type indexVersions struct{ newest atomic.Pointer[indexVersion] }

type indexVersion struct {
	tree     *btree.Tree // nil until the index is derived
	since    int         // the ID of the first transaction to which it belongs
	previous *indexVersion
}

func newIndexVersions() *indexVersions {
	versions := new(indexVersions)
	versions.reset(nil)
	return versions
}

func (v *indexVersions) reset(tree *btree.Tree) { v.newest.Store(&indexVersion{tree: tree}) }

// at returns the version of a commit, or nil if two later ones have replaced it.
func (v *indexVersions) at(commit int) *indexVersion {
	version := v.newest.Load()
	for version != nil && version.since > commit {
		version = version.previous
	}
	return version
}

// fork returns the tree for a read-write transaction.
func (v *indexVersions) fork(tx *bbolt.Tx) *btree.Tree { return v.at(tx.ID() - 1).tree.Fork() }

// publish must precede the commit of tx, so that each view of that commit finds its tree. If the commit fails, no view
// gets that ID before the next transaction has published a tree of its own.
func (v *indexVersions) publish(tx *bbolt.Tx, tree *btree.Tree) {
	last := v.at(tx.ID() - 1)
	v.newest.Store(&indexVersion{tree: tree, since: tx.ID(), previous: &indexVersion{tree: last.tree, since: last.since}})
}

var errOvertaken = errors.New("two commits have followed the beginning of the transaction")

// view calls fn with the last commit.
func (db database) view(fn func(*State) error) error {
	for {
		err := db.View(func(tx *bbolt.Tx) error {
			version := db.index.at(tx.ID())
			if version == nil {
				return errOvertaken
			}
			return fn(&State{tx: tx, roots: db.rootsOf(tx), tree: version.tree})
		})
		if err != errOvertaken { // a repeat needs two commits between two steps of this function, so it is rare
			return err
		}
	}
}

// update calls fn in a transaction of its own, which it commits unless fn fails.
func (db database) update(fn func(*State) error) error {
	err := db.Update(func(tx *bbolt.Tx) error {
		s := &State{tx: tx, roots: db.rootsOf(tx), tree: db.index.fork(tx)}
		if err := fn(s); err != nil {
			return err
		}
		db.index.publish(tx, s.tree)
		return nil
	})

	if err == nil {
		db.noteRoots()
	}
	return err
}
