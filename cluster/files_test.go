package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestRestartAll(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	remove := func(t *testing.T, path string) {
		if err := os.RemoveAll(path); err != nil {
			t.Fatal(err)
		}
	}
	// damage changes the state's file, and makes sure that it does.
	damage := func(change func(content []byte) []byte) func(*testing.T, string) {
		return func(t *testing.T, dir string) {
			path := filepath.Join(dir, "fsm.db")
			content, err := os.ReadFile(path)
			if err == nil {
				err = os.WriteFile(path, change(content), 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	for name, test := range map[string]struct {
		snapshot bool
		spoil    func(t *testing.T, dir string) // of each stopped member
	}{
		"log":                  {false, nil},
		"snapshot":             {true, nil},
		"log, state lost":      {false, func(t *testing.T, dir string) { remove(t, filepath.Join(dir, "fsm.db")) }},
		"snapshot, state lost": {true, func(t *testing.T, dir string) { remove(t, filepath.Join(dir, "fsm.db")) }},
		"a bit of the state flipped": {false, damage(func(b []byte) []byte {
			address := []byte("\x03\x0219") // the field's number, its length and its text in a record: bbolt does not notice
			at := bytes.LastIndex(b, address)
			if at < 0 {
				t.Errorf("the state has no record with %q", address)
			}
			b[at+len(address)-1] ^= 1
			return b
		})},
		"pages of the state zeroed": {true, damage(func(b []byte) []byte { clear(b[2*4096 : 4*4096]); return b })},
		"state cut short":           {true, damage(func(b []byte) []byte { return b[:len(b)/2] })},
		"state emptied":             {false, damage(func(b []byte) []byte { return nil })},
		"snapshot, state is older":  {true, func(t *testing.T, dir string) { os.Rename(filepath.Join(dir, "old"), filepath.Join(dir, "fsm.db")) }},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := newTrio(t)
				for i := range c.config {
					c.config[i].SnapshotAfter = 4 // of the log, as many entries stay
				}
				c.startAll()
				c.put(0, "0")
				for i, n := range c.node {
					copyState(t, n, filepath.Join(c.config[i].Dir, "old"))
				}
				for i := range uint64(20) {
					c.put(i, fmt.Sprint(i))
				}
				c.settled()
				if test.snapshot {
					c.snapshots()
					c.put(20, "20")
				}
				for i := range c.node {
					c.stop(i)
					if test.spoil != nil {
						test.spoil(t, c.config[i].Dir)
					}
				}
				c.startAll()
				for i := range uint64(20) {
					c.has(i, fmt.Sprint(i))
				}
				c.put(21, "21")
				c.settled()
			})
		})
	}
}

// snapshots makes each member take a snapshot that shortens its log.
func (c *trio) snapshots() {
	c.t.Helper()
	for _, n := range c.node {
		if n == nil {
			continue
		}
		if err := n.raft.Snapshot().Error(); err != nil {
			c.t.Fatalf("snapshot of %s: %v", n.self.ID, err)
		}
		if first, err := n.disk.FirstIndex(); err != nil || first == 1 {
			c.t.Fatalf("the log of %s still begins at %d (%v)", n.self.ID, first, err)
		}
	}
}

func copyState(t *testing.T, n *Node, path string) {
	t.Helper()
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := n.state.WriteTo(f); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
}

// A member that has missed more than the others' logs hold gets a snapshot.
func TestCatchUpBySnapshot(t *testing.T) {
	t.Parallel()
	for name, fresh := range map[string]bool{"behind": false, "new": true} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := newTrio(t)
				for i := range c.config {
					c.config[i].SnapshotAfter = 4
				}
				c.start(0)
				c.start(1)
				if !fresh {
					c.start(2)
					c.put(0, "0")
					c.settled()
					if c.leader() == 2 {
						c.stop(2)
					} else {
						c.kill(2)
					}
				}
				for i := range uint64(20) {
					c.put(i, fmt.Sprint(i))
				}
				c.settled()
				c.snapshots()
				c.start(2)
				c.settled()
				if list, err := c.node[2].snapshots.List(); err != nil || len(list) == 0 {
					t.Errorf("the member caught up without a snapshot: %v, %v", list, err)
				}
				c.put(21, "21")
				c.settled()
				c.stop(2)
				c.start(2)
				c.settled()
			})
		})
	}
}

// A follower that received a snapshot and then entries from a failed leader replaces them with the
// next leader's.
func TestEntriesBehindSnapshotAreReplaced(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		for i := range c.config {
			c.config[i].SnapshotAfter = 4
		}
		c.start(0)
		c.start(1)
		for i := range uint64(20) {
			c.put(i, fmt.Sprint(i))
		}
		c.settled()
		c.snapshots()
		c.start(2)
		c.settled()
		list, err := c.node[2].snapshots.List()
		if err != nil || len(list) == 0 {
			t.Fatal("no snapshot: ", err)
		}
		c.stop(2)
		db, err := raftboltdb.NewBoltStore(filepath.Join(c.config[2].Dir, "raft.db"))
		if err != nil {
			t.Fatal(err)
		}
		last, err := db.LastIndex()
		dead := &raft.Log{Index: list[0].Index + 1, Term: list[0].Term - 1, Type: raft.LogNoop}
		if err := errors.Join(err, db.DeleteRange(0, last), db.StoreLog(dead), db.Close(), os.Remove(statePath(c.config[2]))); err != nil {
			t.Fatal(err)
		}
		c.put(1, "later")
		c.start(2)
		c.settled()
	})
}

func TestOpenRefuses(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		c.config[0].SnapshotAfter = 1
		c.config[1].SnapshotAfter = 1
		c.config[2].SnapshotAfter = 1
		c.startAll()
		c.put(1, "one")
		c.put(1, "two")
		c.settled()
		c.snapshots()

		refused := func(name string, config Config, why string) {
			t.Helper()
			config.Listener = c.net.listen(config.Servers[0].Raft)
			n, err := Open(config)
			if err == nil {
				n.Close()
				t.Errorf("%s: opened", name)
			} else if !strings.Contains(err.Error(), why) {
				t.Errorf("%s: %v, want %q", name, err, why)
			}
			if _, err := config.Listener.Accept(); err == nil {
				t.Errorf("%s: the listener is open", name)
			}
		}
		refused("running", c.config[0], "another process")
		c.stop(0)

		foreign := c.config[0]
		foreign.ID = "b"
		refused("another member's directory", foreign, "belongs to server a")

		unnamed := c.config[0]
		unnamed.ID = ""
		refused("an invalid configuration", unnamed, "is not in the list")

		if err := os.RemoveAll(filepath.Join(c.config[0].Dir, "snapshots")); err != nil {
			t.Fatal(err)
		}
		refused("lost snapshots", c.config[0], "the newest snapshot is of entry 0")

		if err := os.Remove(filepath.Join(c.config[0].Dir, "raft.db")); err != nil {
			t.Fatal(err)
		}
		refused("a lost log", c.config[0], "has a state but no log")
		refused("a log that was just made", c.config[0], "has a state but no log")
	})
}

// A member's address may change, because it is not part of its identity.
func TestAddressChanges(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.put(1, "one")
		servers := append([]Server(nil), c.config[0].Servers...)
		for i := range c.node {
			c.stop(i)
		}
		for i := range servers {
			servers[i].Raft = servers[i].ID + ":9"
		}
		for i := range c.config {
			c.config[i].Servers = servers
			c.config[i].Locate = nil
			c.config[i].Dial = c.net.dialer(servers[i].Raft)
		}
		clear(c.net.real)
		c.startAll()
		c.has(1, "one")
		c.put(1, "two")
		c.settled()
	})
}

func TestValidate(t *testing.T) {
	t.Parallel()
	valid := func() Config {
		return Config{ID: "a", Dir: "d", Log: slog.New(slog.DiscardHandler), Servers: []Server{{ID: "a", Raft: "h:1"}, {ID: "b", Raft: "h:2"}}}
	}
	for name, test := range map[string]struct {
		change func(*Config)
		why    string // "": valid
	}{
		"valid":          {func(c *Config) {}, ""},
		"no directory":   {func(c *Config) { c.Dir = "" }, "directory"},
		"no log":         {func(c *Config) { c.Log = nil }, "log"},
		"no id":          {func(c *Config) { c.ID = "" }, `"" is not in the list`},
		"unknown id":     {func(c *Config) { c.ID = "z" }, `"z" is not in the list`},
		"empty id":       {func(c *Config) { c.Servers[1].ID = "" }, `""`},
		"id twice":       {func(c *Config) { c.Servers[1].ID = "a" }, "twice"},
		"address twice":  {func(c *Config) { c.Servers[1].Raft = "h:1" }, "two servers"},
		"address":        {func(c *Config) { c.Servers[1].Raft = "h" }, "missing port"},
		"negative times": {func(c *Config) { c.Timeout = -time.Second }, "negative"},
	} {
		c := valid()
		test.change(&c)
		if err := c.Validate(); (err == nil) != (test.why == "") || err != nil && !strings.Contains(err.Error(), test.why) {
			t.Errorf("%s: %v, want %q", name, err, test.why)
		}
	}
}
