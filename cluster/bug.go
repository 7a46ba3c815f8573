package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Replication cannot help against a log entry whose command panics, because each member applies it. No member skips
// such an entry, because the others may not. A member takes these steps instead:
//
//  1. It records that the entry is committed, and stops with ErrRestart. Its state may merely be corrupt.
//  2. Its next start rebuilds the state from the snapshot and the log, up to that entry.
//  3. If the entry fails again, the start fails with a BugError.
//  4. [BugError.AskVoters] finds out whether all voters have stopped there, without ever having applied the entry.
//
// The operator then installs a version that can apply the entry, or restores the cluster up to the entry before it.

// A BugError means that a log entry fails even on a state that was rebuilt from verified files.
type BugError struct {
	Entry   uint64
	Command string
	Cause   string

	// Replayed means that the entry was in the log before the process that first failed on it had started. An earlier
	// process, perhaps of another version, may have applied it. The state is not durable, so it cannot tell.
	Replayed bool

	// AllVoters means that each voter has stopped at this entry, and that none has replayed it. So no client has received
	// a reply for this entry, or for a later one.
	AllVoters bool

	voters []raft.Server // empty if they are unknown
}

func (e *BugError) Error() string {
	return e.fault() + "; the files are intact: keep them, report this, install a version that fixes it, and run localsnap doctor for the other ways"
}

func (e *BugError) fault() string {
	return fmt.Sprintf("probable bug of localsnap: log entry %d (%s) fails again after a rebuild of the state: %s", e.Entry, e.Command, e.Cause)
}

// commitNoticeTime is longer than Raft takes to send a new commit index to the followers.
const commitNoticeTime = 300 * time.Millisecond

// stopAt stops the member after an entry has failed. A leader's followers may not know yet that the entry is committed.
// The last of them could never learn that, because it would lack a quorum. So the member first lets Raft notify them.
func (m *machine) stopAt(failure *fsm.EntryError, err error) {
	if failure.Index > m.lastAtStart && m.disk.SetUint64(keyNeverApplied, failure.Index) != nil {
		return // the disk has failed, which stops the member too
	}
	if m.disk.SetUint64(keyFailedEntry, failure.Index) != nil {
		return
	}

	time.Sleep(commitNoticeTime)
	m.disk.fail(corruptState{err})
}

// asBug returns a *BugError if err is the failure of an entry during a rebuild. It returns any other error unchanged.
func (f *files) asBug(c Config, err error) error {
	failure, failed := errors.AsType[*fsm.EntryError](err)
	if !failed {
		return err
	}
	c.Log.Error("cluster: a log entry fails again", "entry", failure.Index, "command", failure.Command, "stack", failure.Stack)

	members, _ := f.members(c) // without them, the bug is reported all the same
	isJoining := func(s raft.Server) bool { return s.Suffrage != raft.Voter }
	neverApplied, _ := f.disk.GetUint64(keyNeverApplied) // without it, the entry counts as replayed
	return &BugError{
		Entry: failure.Index, Command: failure.Command, Cause: failure.Cause,
		Replayed: neverApplied != failure.Index, voters: slices.DeleteFunc(members, isJoining),
	}
}

// recallFailedEntry makes the replay include the last entry that has failed. The log's marks may not call it committed,
// because the member has stored no entry since.
func (f *files) recallFailedEntry() error {
	failed, err := f.disk.GetUint64(keyFailedEntry)
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return nil
	}
	if err == nil && failed <= f.lastAtStart {
		f.disk.commits(failed)
	}
	return err
}

// forgetNeverApplied must follow each replay that succeeds. The member is about to continue past the entry that has failed.
func (f *files) forgetNeverApplied() error {
	entry, err := f.disk.GetUint64(keyNeverApplied)
	switch {
	case errors.Is(err, raftboltdb.ErrKeyNotFound):
		return nil
	case err != nil || entry == 0:
		return err
	case f.beforeEntry != 0: // a restore only reads the directory
		return nil
	}
	return f.disk.SetUint64(keyNeverApplied, 0)
}

const (
	// askTime bounds the wait for the other voters. Each rebuilds its state first, and then announces its failure repeatedly.
	askTime   = 5 * time.Second
	askPeriod = askTime / 20
)

// AskVoters sets e.AllVoters if each other voter announces the same failure soon. It announces the failure of the
// member c meanwhile. It takes ownership of c.Listener.
func (e *BugError) AskVoters(ctx context.Context, c Config) {
	c = c.withDefaults()
	silent := map[string]bool{}
	for _, s := range e.voters {
		if string(s.ID) != c.ID {
			silent[string(s.ID)] = true
			c.Near = append(slices.Clip(c.Near), string(s.Address))
		}
	}

	own := *Diagnose(c, e)
	asking, done := context.WithTimeout(ctx, askTime)
	var running sync.WaitGroup
	notices := make(chan greeting)
	running.Go(func() { receiveNotices(asking, c, notices) })
	running.Go(func() {
		for more := true; more; more = sleep.For(asking, askPeriod) == nil {
			AnnounceDamage(asking, c, own)
		}
	})

	for len(silent) > 0 && asking.Err() == nil {
		select {
		case g := <-notices:
			if g.Damage.Entry == e.Entry && g.Damage.Command == e.Command && !g.Damage.Replayed {
				delete(silent, g.ID)
			}
		case <-asking.Done():
		}
	}
	done()
	running.Wait()

	e.AllVoters = len(e.voters) > 0 && len(silent) == 0 && !e.Replayed
	AnnounceDamage(ctx, c, *Diagnose(c, e)) // a voter that has just begun to listen has missed the earlier ones
}

// receiveNotices passes on the greetings of stopped members until ctx ends, and then closes c.Listener.
func receiveNotices(ctx context.Context, c Config, notices chan<- greeting) {
	context.AfterFunc(ctx, func() { c.Listener.Close() })
	for {
		conn, err := c.Listener.Accept()
		if err != nil {
			return
		}

		if g, ok := receiveNotice(conn); ok {
			select {
			case notices <- g:
			case <-ctx.Done():
			}
		}
	}
}

// receiveNotice reads one greeting, and closes conn.
func receiveNotice(conn net.Conn) (g greeting, isNotice bool) {
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(askTime / 5)) // it fails only if the read does too

	err := receive(conn, &g)
	return g, err == nil && g.isNotice()
}

// checkFails returns an error unless an entry fails on the state file at path, which has all entries before it.
// A restore that ends before any other entry would lose changes without need. checkFails leaves the file unchanged.
func (f *files) checkFails(path string, index uint64) error {
	state, err := fsm.Open(path)
	if err != nil {
		return err
	}
	defer state.Discard()

	last, err := f.disk.LastIndex()
	switch {
	case err != nil:
		return err
	case state.Applied() >= index:
		return fmt.Errorf("this server has applied log entry %d, so no restore can end before it: run localsnap doctor for the entry that fails", index)
	case last < index:
		return fmt.Errorf("the log ends before entry %d: use the directory of a server that has stopped at that entry", index)
	}

	err = f.apply(state, index, index)
	if errors.As(err, new(*fsm.EntryError)) {
		return nil
	}
	if err == nil {
		return fmt.Errorf("log entry %d does not fail with this version: start the servers with their own directories instead", index)
	}
	return err
}
