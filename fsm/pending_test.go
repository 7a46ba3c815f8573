package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"

	"github.com/localsnap/localsnap/integration/mutants"
)

// committed returns the database with all applied entries, for tests that use bbolt directly.
func (f *FSM) committed() database {
	_ = f.publish() // such a test may have damaged the state
	return f.db
}

// commits returns the number of transactions that the state has committed.
func commits(f *FSM) (n int) {
	must(f.db.View(func(tx *bbolt.Tx) error { n = tx.ID(); return nil }))
	return n
}

// directoryEntry returns an entry that creates the directory /index.
func directoryEntry(index uint64) LogEntry {
	return LogEntry{Index: index, Data: Encode(CreateDir{User: "ann", Path: fmt.Sprint("/", index)}, Format)}
}

// hasEntry reports whether s has the effect of a directoryEntry.
func hasEntry(s *State, index uint64) bool {
	_, found := s.lookup(fmt.Sprint("/", index))
	return found
}

// openPending returns a state of the newest format whose entries 2 to last are not committed. The caller must close it.
func openPending(t *testing.T, last uint64) *FSM {
	t.Helper()
	f, err := Open(filepath.Join(t.TempDir(), "state"))
	if err != nil {
		t.Fatal(err)
	}
	applyAll(f, Upgrade{Format: Format})
	must(f.publish())

	before := commits(f)
	for index := uint64(2); index <= last; index++ {
		f.Apply([]LogEntry{directoryEntry(index)})
	}
	if f.Applied() != last || commits(f) != before {
		t.Fatalf("the state is at entry %d after %d commits, want %d after none", f.Applied(), commits(f)-before, last)
	}
	return f
}

func TestEachReaderSeesPendingEntries(t *testing.T) {
	t.Parallel()
	inBackup := func(write func(*FSM, io.Writer) error) func(*FSM, func(*State) error) error {
		return func(f *FSM, fn func(*State) error) error {
			var saved bytes.Buffer
			return errors.Join(write(f, &saved), CheckBackup(&saved, fn))
		}
	}
	readers := map[string]func(*FSM, func(*State) error) error{
		"View":          (*FSM).View,
		"Peek":          (*FSM).Peek,
		"Backup":        inBackup((*FSM).Backup),
		"CompactBackup": inBackup(func(f *FSM, w io.Writer) error { return f.CompactBackupContext(t.Context(), w) }),
		"Check":         func(f *FSM, fn func(*State) error) error { return errors.Join(f.Check(), f.viewCommitted(fn)) },
		"WriteTo": func(f *FSM, fn func(*State) error) error {
			var copied bytes.Buffer
			_, err := f.WriteTo(&copied)
			return errors.Join(err, open(t).Restore(&copied, fn))
		},
		"Close": func(f *FSM, fn func(*State) error) error {
			if err := f.Close(); err != nil {
				return err
			}
			reopened, err := Open(f.path)
			if err != nil {
				return err
			}
			return errors.Join(reopened.View(fn), reopened.Discard())
		},
	}

	for name, read := range readers {
		f, seen := openPending(t, 3), false
		err := read(f, func(s *State) error { seen = hasEntry(s, 3) && s.Last().Index == 3; return nil })
		if err := errors.Join(err, f.Discard()); err != nil || !seen {
			t.Errorf("%s sees the last entry: %t, %v", name, seen, err)
		}
	}
}

func TestPeekCommitsNothing(t *testing.T) {
	t.Parallel()
	f := openPending(t, 2)
	defer f.Discard()
	before := commits(f)
	byCommands, byViews := f.Accesses()

	must(f.Peek(func(s *State) error { hasEntry(s, 2); return nil }))
	if nowByCommands, nowByViews := f.Accesses(); nowByCommands != byCommands || nowByViews == byViews {
		t.Error("the accesses of Peek do not count as those of a view")
	}

	f.Apply([]LogEntry{directoryEntry(3)})
	if commits(f) != before {
		t.Error("Peek has caused a commit")
	}
}

func TestRestoreDropsPendingEntries(t *testing.T) {
	t.Parallel()
	older, f := openPending(t, 2), openPending(t, 3)
	defer older.Discard()
	defer f.Discard()

	var copied bytes.Buffer
	_, err := older.WriteTo(&copied)
	must(errors.Join(err, f.Restore(&copied, nil)))

	if again := f.Apply([]LogEntry{directoryEntry(3)})[0]; again.Value == nil || again.Err != nil {
		t.Errorf("the dropped entry gives %+v", again)
	}
}

func TestPendingEntriesAreBounded(t *testing.T) {
	t.Parallel()
	f := openPending(t, 2)
	defer f.Discard()

	before := commits(f)
	for index := uint64(3); commits(f) == before; index++ {
		if accesses, _ := f.Accesses(); accesses > 2*maxPendingAccesses {
			t.Fatalf("no commit after %d entries", index)
		}
		f.Apply([]LogEntry{directoryEntry(index)})
	}
}

// startReaders begins a view and a lookup. The channel is closed once both have ended.
func startReaders(f *FSM) <-chan struct{} {
	var readers sync.WaitGroup
	for _, read := range []func(func(*State) error) error{f.View, f.Peek} {
		readers.Go(func() { _ = read(func(*State) error { return nil }) }) // only the time matters
	}

	ended := make(chan struct{})
	go func() {
		readers.Wait()
		close(ended)
	}()
	return ended
}

func expectEnd(t *testing.T, readers <-chan struct{}, command string) {
	select {
	case <-readers:
	case <-time.After(5 * time.Second):
		t.Errorf("a reader waits for %s", command)
	}
}

// Readers do not wait for a command that may be slow, even if they have begun to wait for the one before it.
func TestReadersWaitOnlyForBriefCommands(t *testing.T) {
	t.Parallel()
	for i := 0; i < 10 && !t.Failed(); i++ {
		f := openPending(t, 2)
		var earlier <-chan struct{}
		f.TimeCommands(func(command string, _ time.Duration) {
			if command == "CreateDir" {
				earlier = startReaders(f)
				runtime.Gosched()
				return
			}
			expectEnd(t, earlier, command)
			expectEnd(t, startReaders(f), command)
		})

		applyAll(f, CreateDir{User: "ann", Path: "/d"}, Delete{User: "ann", Path: "/d"})
		must(f.Discard())
	}
}

func TestSteadyReadersDoNotWait(t *testing.T) {
	t.Parallel()
	f := openPending(t, 2)
	defer f.Discard()
	<-startReaders(f)

	f.TimeCommands(func(command string, _ time.Duration) { expectEnd(t, startReaders(f), command) })
	for index := uint64(3); index < 6 && !t.Failed(); index++ {
		f.Apply([]LogEntry{directoryEntry(index)})
	}
}

// The entries that a failure has undone were acknowledged, so all later reads must fail.
func TestFailureThatUndoesEntriesIsPermanent(t *testing.T) {
	t.Parallel()
	const last = 200
	nothing := func(*State) error { return nil }
	f := openPending(t, last)

	f.db.MaxSize = 1
	failures := map[string]error{"the commit": f.View(nothing)}
	f.db.MaxSize = 0
	failures["View"] = f.View(nothing)
	failures["Peek"] = f.Peek(nothing)
	failures["Apply"] = f.Apply([]LogEntry{directoryEntry(last + 1)})[0].Err
	failures["Backup"] = f.Backup(io.Discard)
	failures["Close"] = f.Close()
	for name, err := range failures {
		if !errors.Is(err, bbolterrors.ErrMaxSizeReached) {
			t.Errorf("%s returns %v", name, err)
		}
	}

	reopened, err := Open(f.path)
	if err != nil {
		t.Fatal(err)
	}
	defer reopened.Discard()
	if applied := reopened.Applied(); applied != 0 {
		t.Errorf("the file has changed: it is at entry %d", applied)
	}
}

// A lookup waits for its turn, while the transaction is committed and Apply begins the next one. No later view would see
// the entries of that one, so the lookup must not see them either.
func TestPeekIsNotAheadOfViews(t *testing.T) {
	t.Parallel()
	for i := 0; i < 20 && !t.Failed(); i++ {
		f := openPending(t, 2)
		var lookup sync.WaitGroup
		ahead := false

		f.pending.mu.Lock()
		lookup.Go(func() { must(f.Peek(func(s *State) error { ahead = hasEntry(s, 3); return nil })) })
		time.Sleep(time.Millisecond) // the lookup usually waits by then, and otherwise passes
		must(f.commit())
		_, err := f.applyEntry(LogEntry{Index: 3}, CreateDir{User: "ann", Path: "/3"}, 2)
		f.pending.mu.Unlock()
		lookup.Wait()

		if err := errors.Join(err, f.Discard()); err != nil || ahead {
			t.Errorf("the lookup sees an entry that Apply has not returned: %t, %v", ahead, err)
		}
	}
}

// Readers commit at random moments. Each sees all entries that Apply has returned, and the state stays the same.
func TestReadersBesideApply(t *testing.T) {
	t.Parallel()
	seed := testSeed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	log := []LogEntry{{Index: 1, Data: Encode(Upgrade{Format: Format}, Format)}}
	for index := range uint64(2000) {
		log = append(log, directoryEntry(2+index))
	}
	f, undisturbed := open(t), open(t)
	f.Apply(log[:2])
	undisturbed.Apply(log)

	var readers sync.WaitGroup
	done := make(chan struct{})
	for _, read := range []func(func(*State) error) error{f.View, f.Peek} {
		readers.Go(func() {
			for {
				applied, seen := f.Applied(), false
				if err := read(func(s *State) error { seen = hasEntry(s, applied); return nil }); err != nil || !seen {
					t.Errorf("seed %d: a reader misses entry %d: %v", seed, applied, err)
					return
				}
				select {
				case <-done:
					return
				case <-time.After(200 * time.Microsecond):
				}
			}
		})
	}
	for rest := log[2:]; len(rest) > 0; {
		n := min(len(rest), 1+rng.IntN(8))
		f.Apply(rest[:n])
		rest = rest[n:]
	}
	close(done)
	readers.Wait()

	got, err := f.Digest()
	if want, _ := undisturbed.Digest(); err != nil || got != want {
		t.Errorf("seed %d: the digest is %v, want %v: %v", seed, got, want, err)
	}
}

func TestPendingMutants(t *testing.T) {
	const sees, brief = "TestEachReaderSeesPendingEntries", "TestReadersWaitOnlyForBriefCommands"
	mutants.Hunt{}.Catch(t, []mutants.Mutant{
		{Name: "no commit before a view", By: sees, File: "fsm.go", Old: "Store(true)\n\tif err := f.publish()", New: "Store(true)\n\tif err := f.failure()"},
		{Name: "Peek reads the last commit", By: sees, File: "pending.go", Old: "if !p.acquireIfOwed() {", New: "if true {"},
		{Name: "Peek reads a later transaction", By: "TestPeekIsNotAheadOfViews", File: "pending.go", Old: "if !p.owed.Load() { //", New: "if p.writer == nil { //"},
		{Name: "no bound", By: "TestPendingEntriesAreBounded", File: "pending.go", Old: "viewed || full", New: "viewed || full && false"},
		{Name: "views cause no early commit", By: "TestSteadyReadersDoNotWait", File: "fsm.go", Old: "f.pending.viewed.Store(true)", New: ""},
		{Name: "no commit before a slow command", By: brief, File: "fsm.go", Old: "if !isBrief(c) {", New: "if false {"},
		{Name: "lost entries go unnoticed", By: "TestFailureThatUndoesEntriesIsPermanent", File: "pending.go", Old: "if f.pending.owed.Load() {", New: "if false {"},
	})
}
