package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/cluster/internal/raftlog"
	"github.com/localsnap/localsnap/fsm"
)

// withoutJournal completes a store of the Raft library to a disk.
type withoutJournal struct{}

func (withoutJournal) StartJournal() error { return raftlog.ErrNoJournal }
func (withoutJournal) JournalIsLost() bool { return false }
func (withoutJournal) Steps() uint64       { return 0 }

func hasJournal(c Config) bool {
	_, err := os.Stat(journalPath(c))
	return err == nil
}

func (c *trio) awaitJournal(i int) {
	c.t.Helper()
	c.until("the journal", func() bool { return hasJournal(c.config[i]) })
	synctest.Wait()
}

// crashSingle returns a stopped member whose directory is as after a crash. Only its journal has the values 2 and 3.
func crashSingle(t *testing.T) *trio {
	c := newMembers(t, "a")
	c.start(0)
	c.awaitJournal(0)
	c.pooled()
	time.Sleep(time.Second)
	c.put(2, "recent")
	c.put(3, "last")
	synctest.Wait()

	restore := backUp(t, c.config[0])
	c.stop(0)
	restore()
	if log, err := os.ReadFile(logPath(c.config[0])); err != nil || bytes.Contains(log, []byte("recent")) {
		t.Fatalf("raft.db is unreadable, or has the last entries: %v", err)
	}
	return c
}

// While the cluster is older, a new member's directory stays as that version needs it. From the first journal on, an older
// version takes them for those of another server.
func TestJournalWaitsForFormat(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		c.config[1].format, c.config[2].format = journalFormat-1, journalFormat-1
		c.startAll()
		c.put(1, "one")
		time.Sleep(5 * time.Second)
		check := func(want bool) {
			t.Helper()
			for i, n := range c.node {
				owner, err := n.disk.Get(keyMember)
				if barred := string(owner) != n.self.ID; err != nil || barred != want || hasJournal(c.config[i]) != want {
					t.Errorf("at format %d, the owner is %q, %v; journal: %t", n.format(), owner, err, hasJournal(c.config[i]))
				}
			}
		}
		check(false)

		for _, i := range []int{1, 2} {
			c.stop(i)
			c.config[i].format = fsm.Format
			c.start(i)
		}
		for i := range c.node {
			c.awaitJournal(i)
		}
		check(true)

		c.stop(0)
		if owner, err := ReadOwner(c.config[0].Dir); owner.ID != "a" || err != nil || hasJournal(c.config[0]) {
			t.Errorf("after a clean stop, the owner is %+v, %v; journal: %t", owner, err, hasJournal(c.config[0]))
		}
		c.start(0)
		c.awaitJournal(0)
		check(true)
	})
}

func TestCrashedMemberReplaysJournal(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := crashSingle(t)
		journal, err := os.ReadFile(journalPath(c.config[0]))
		check(t, err)
		clear(journal[:len(journal)/2])
		check(t, os.WriteFile(journalPath(c.config[0]), journal, 0o600))

		var messages bytes.Buffer
		config := c.config[0].withDefaults()
		config.Log = slog.New(slog.NewTextHandler(&messages, nil))
		f, err := openFiles(config)
		check(t, err)
		check(t, f.Close())
		if !strings.Contains(messages.String(), journalPath(config)) {
			t.Errorf("no warning names the damaged journal: %s", &messages)
		}

		c.start(0)
		c.has(3, "last")
	})
}

func TestCrashedMemberNeedsBothFiles(t *testing.T) {
	t.Parallel()
	for _, lost := range [][]string{{"raft.db.journal"}, {"raft.db"}, {"raft.db", "fsm.db"}} {
		t.Run(fmt.Sprint(lost), func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := crashSingle(t)
				dir := c.config[0].Dir
				for _, name := range lost {
					check(t, os.Remove(filepath.Join(dir, name)))
				}
				before := filesIn(t, dir)

				start := c.refusedToOpen(0)
				_, inspection := ReadOwner(dir)
				for _, err := range []error{start, inspection} {
					if damage, ok := errors.AsType[*DamageError](err); !ok || damage.Path != filepath.Join(dir, lost[0]) {
						t.Errorf("got %v, want damage to %s", err, lost[0])
					}
				}

				after := filesIn(t, dir)
				maps.DeleteFunc(after, func(path, _ string) bool { _, existed := before[path]; return !existed })
				if !maps.Equal(before, after) {
					t.Error("the remaining files have changed")
				}
			})
		})
	}
}

func TestRestoreTakesJournal(t *testing.T) {
	t.Parallel()
	for name, salvage := range map[string]bool{"survivor": false, "salvage": true} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := crashSingle(t)
				source := c.config[0].Dir
				if salvage {
					log, err := os.ReadFile(logPath(c.config[0]))
					check(t, err)
					clear(log[:2*os.Getpagesize()])
					check(t, os.WriteFile(logPath(c.config[0]), log, 0o600))

					source = filepath.Join(t.TempDir(), "backup")
					_, err = Salvage(c.config[0].Dir, source)
					check(t, err)
				}

				c.config[0].Dir = filepath.Join(t.TempDir(), "restored")
				check(t, Bootstrap(c.config[0], source, revival))
				c.start(0)
				c.has(2, "recent")
				if !salvage { // no later entry proves that this one is committed
					c.has(3, "last")
				}
			})
		})
	}
}

func TestSourceChecksumCoversJournal(t *testing.T) {
	t.Parallel()
	source := Config{Dir: t.TempDir()}
	before := sourceChecksum(source.Dir)
	check(t, os.WriteFile(journalPath(source), []byte("frames"), 0o600))
	if sourceChecksum(source.Dir) == before {
		t.Error("the checksum ignores the journal")
	}
}

// journalFails is a disk on which the creation of the journal fails.
type journalFails struct {
	disk
	cause error
}

func (d journalFails) StartJournal() error {
	return fmt.Errorf("%w: %w", raftlog.ErrNoJournal, &fs.PathError{Op: "write", Path: "raft.db.journal.tmp", Err: d.cause})
}

// A full disk only slows the member. A failing one stops it.
func TestJournalCannotStart(t *testing.T) {
	t.Parallel()
	for cause, stops := range map[error]bool{syscall.ENOSPC: false, syscall.EDQUOT: false, syscall.EIO: true} {
		synctest.Test(t, func(t *testing.T) {
			c := crashSingle(t)
			c.config[0].disk = func(d disk) disk { return journalFails{d, cause} }
			c.start(0)
			synctest.Wait()

			if err := c.node[0].disk.err(); errors.As(err, new(*DamageError)) != stops || (err != nil) != stops {
				t.Fatalf("after %v, the member's failure is %v", cause, err)
			}
			if !stops {
				c.has(3, "last")
				c.put(4, "slowly")
			}
		})
	}
}
