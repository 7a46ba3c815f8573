package cluster

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// pooled creates the copysets that a restore requires.
func (c *trio) pooled() {
	c.t.Helper()
	c.put(1, "one")
	members := []chunk.Member{{Chunkserver: 1, State: chunk.InSync}}
	command := fsm.CreatePool{Name: fsm.DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Members: members}}}
	c.until("a pool", func() bool {
		_, err := c.node[c.leader()].Apply(c.t.Context(), command)
		return err == nil
	})
}

var revival = fsm.Revive{Time: 1 << 50, Chunkservers: 1}

// A sole survivor resumes with every entry that it received, applied or not, with or without
// snapshots.
func TestRestoreFromSurvivor(t *testing.T) {
	t.Parallel()
	for _, snapshots := range []bool{false, true} {
		t.Run(fmt.Sprint("snapshots=", snapshots), func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := newTrio(t)
				for i := range c.config {
					c.config[i].SnapshotAfter = 4
				}
				c.startAll()
				c.pooled()
				for i := range uint64(8) {
					c.put(i, fmt.Sprint(i))
				}
				c.settled()
				if snapshots {
					c.snapshots()
					c.put(8, "8")
					c.settled()
				}
				survivor := c.config[1]
				alone := survivor
				alone.Dir, alone.Servers = filepath.Join(t.TempDir(), "alone"), survivor.Servers[1:2]
				c.stop(0)
				c.stop(1)
				if err := Bootstrap(alone, survivor.Dir, revival); err == nil || !strings.Contains(err.Error(), "server c responds at c:1") {
					t.Errorf("while another member runs: %v", err)
				}
				c.stop(2)
				if err := os.Remove(statePath(survivor)); err != nil { // as after a crash
					t.Fatal(err)
				}
				if _, err := fsm.Open(statePath(survivor)); err != nil {
					t.Fatal(err)
				}
				if err := Bootstrap(alone, survivor.Dir, revival); err != nil {
					t.Fatal(err)
				}
				if err := Bootstrap(alone, survivor.Dir, revival); err == nil || !strings.Contains(err.Error(), "is not empty") {
					t.Errorf("founded again: %v", err)
				}
				c.config[1] = alone
				for range 2 {
					alone.Listener = c.net.listen(alone.Servers[0].Raft)
					n, err := Open(alone)
					if err != nil {
						t.Fatal(err)
					}
					c.node[1] = n
					for i := range uint64(8) {
						if v, err := get(t.Context(), c.node[c.leader()], i); err != nil || v != fmt.Sprint(i) {
							t.Errorf("%d = %q, %v", i, v, err)
						}
					}
					c.put(30, "after")
					c.stop(1)
				}
			})
		})
	}
}

// Two servers that were given up as lost return with their disks. They are a quorum of the old
// cluster, but learn that they were replaced.
func TestLostServersComeBack(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.pooled()
		c.settled()
		for i := range c.node {
			c.stop(i)
		}
		alone := c.config[1]
		alone.Dir, alone.Servers = filepath.Join(t.TempDir(), "alone"), alone.Servers[1:2]
		if err := Bootstrap(alone, c.config[1].Dir, revival); err != nil {
			t.Fatal(err)
		}
		c.start(0)
		c.start(2)
		c.put(2, "of no use")
		c.config[1] = alone
		c.start(1)
		for _, i := range []int{0, 2} {
			n := c.node[i]
			if err := recv(t, n.Failed()); !errors.Is(err, ErrExpelled) {
				t.Errorf("%s ends with %v", n.self.ID, err)
			}
			c.stop(i)
			c.config[i].Listener = c.net.listen(c.config[i].Servers[i].Raft)
			if _, err := Open(c.config[i]); !errors.Is(err, ErrExpelled) {
				t.Errorf("%s starts again: %v", n.self.ID, err)
			}
		}
		c.put(3, "still")
		if v, err := get(t.Context(), c.node[c.leader()], 2); err != nil || v != "" {
			t.Errorf("a write accepted by the expelled servers is visible: %q, %v", v, err)
		}
	})
}

// A restore from a survivor fails if part of its log cannot be applied, instead of dropping that
// part.
func TestRestoreAppliesEntireLog(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.pooled()
		c.settled()
		for i := range c.node {
			c.stop(i)
		}
		f, err := openFiles(c.config[1].withDefaults())
		if err != nil {
			t.Fatal(err)
		}
		last, err := f.disk.LastIndex()
		if err := errors.Join(err, f.disk.StoreLog(&raft.Log{Index: last + 1, Term: 1 << 10, Data: []byte{0xfe, 1}}), f.Close()); err != nil {
			t.Fatal(err)
		}
		alone := c.config[1]
		alone.Dir, alone.Servers = filepath.Join(t.TempDir(), "alone"), alone.Servers[1:2]
		if err := Bootstrap(alone, c.config[1].Dir, revival); err == nil || !strings.Contains(err.Error(), "unknown command") {
			t.Errorf("founded without the last command: %v", err)
		}
	})
}

func TestFoundRefuses(t *testing.T) {
	virtual(t, func(t *testing.T) {
		dir := t.TempDir()
		saved := filepath.Join(dir, "saved")
		state, err := fsm.Open(saved)
		if err != nil {
			t.Fatal(err)
		}
		if err := state.Close(); err != nil {
			t.Fatal(err)
		}
		whole, err := os.ReadFile(saved)
		if err != nil {
			t.Fatal(err)
		}
		c := newTrio(t).config[0]
		for name, test := range map[string]struct {
			content []byte
			why     string
		}{
			"a state without drives": {whole, "never had enough drives"},
			"a file cut short":       {whole[:len(whole)-1], "has been corrupted"},
			"an empty file":          {nil, "has been corrupted"},
		} {
			path := filepath.Join(dir, "test")
			if err := os.WriteFile(path, test.content, 0o600); err != nil {
				t.Fatal(err)
			}
			if err := Bootstrap(c, path, revival); err == nil || !strings.Contains(err.Error(), test.why) {
				t.Errorf("%s: %v, want %q", name, err, test.why)
			}
		}
		if _, err := os.Stat(c.Dir); !os.IsNotExist(err) {
			t.Errorf("something was left behind: %v", err)
		}
		if entries, _ := os.ReadDir(filepath.Dir(c.Dir)); len(entries) > 0 {
			t.Errorf("something was left behind: %v", entries)
		}
	})
}

// The API and the web UI hand out a compressed backup.
func TestRestoreFromCompressedBackup(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.pooled()
		var saved bytes.Buffer
		compressed := gzip.NewWriter(&saved)
		if err := errors.Join(c.node[c.leader()].Backup(t.Context(), compressed), compressed.Close()); err != nil {
			t.Fatal(err)
		}

		for size, valid := range map[int]bool{saved.Len(): true, saved.Len() - 1: false} {
			backup, alone := filepath.Join(t.TempDir(), "backup"), c.config[1]
			alone.Dir, alone.Servers = t.TempDir(), alone.Servers[1:2]
			err := errors.Join(os.WriteFile(backup, saved.Bytes()[:size], 0o600), Bootstrap(alone, backup, revival))
			if (err == nil) != valid {
				t.Errorf("a restore from %d of %d bytes: %v", size, saved.Len(), err)
			}
		}
	})
}

// A restore works in place, so also on a mount point, and can be killed after each step.
func TestRestoreIntoExistingDirectory(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.pooled()
		c.put(0, "saved")
		var saved bytes.Buffer
		backup := filepath.Join(t.TempDir(), "server.tmp")
		if err := errors.Join(c.node[c.leader()].Backup(t.Context(), &saved), os.WriteFile(backup, saved.Bytes(), 0o600)); err != nil {
			t.Fatal(err)
		}
		for i := range c.node {
			c.stop(i)
		}
		alone := c.config[1]
		alone.Dir, alone.Servers = strings.TrimSuffix(backup, ".tmp"), alone.Servers[1:2]
		c.config[1] = alone
		steps := []string{recordFile, "snapshots", "raft.db", "fsm.db"}
		for done := range len(steps) + 1 {
			tmp := filepath.Join(alone.Dir, restoreDir)
			err := errors.Join(os.RemoveAll(alone.Dir), os.MkdirAll(filepath.Join(alone.Dir, "lost+found"), 0o700), Bootstrap(alone, backup, revival), os.Mkdir(tmp, 0o700))
			for _, name := range steps[done:] {
				err = errors.Join(err, os.Rename(filepath.Join(alone.Dir, name), filepath.Join(tmp, name)))
			}
			if err != nil {
				t.Fatal(err)
			}
			committed := done >= 3
			again := Restore{Member: alone, Source: backup, Chunkservers: revival.Chunkservers}
			if at, err := again.Finished(); err != nil || at.IsZero() == committed {
				t.Errorf("after %d steps, the restore has finished at %v: %v", done, at, err)
			}
			if !committed {
				if _, err := openFiles(alone.withDefaults()); err == nil || !strings.Contains(err.Error(), "has not finished") {
					t.Fatalf("start after %d steps: %v", done, err)
				}
			}
			if err := Bootstrap(alone, backup, revival); (err != nil) != committed {
				t.Fatalf("restore again after %d steps: %v", done, err)
			}
			c.start(1)
			if v, err := get(t.Context(), c.node[c.leader()], 0); err != nil || v != "saved" {
				t.Errorf("after %d steps: %q, %v", done, v, err)
			}
			if at, err := again.Finished(); err != nil || at.IsZero() {
				t.Errorf("after %d steps and a start, the restore has not finished: %v", done, err)
			}
			c.stop(1)
		}
	})
}
