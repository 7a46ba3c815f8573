package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/cluster/durable"
	"github.com/localsnap/localsnap/fsm"
)

// Found makes the directory of a member that is a cluster by itself. The cluster goes on from
// a backup, or from the directory of a member that has survived all others and does not run.
// That state may not be the last one: see fsm.Revive for what follows. revival.Time may be
// wrong, and revival.Chunkservers is raised to how many the state knows. The new directory must
// be empty or missing. Afterwards it is complete, or as it was.
func Found(c Config, from string, revival fsm.Revive) (err error) {
	if err := c.Validate(); err != nil {
		return err
	}
	c = c.withDefaults()
	dir := filepath.Clean(c.Dir)
	tmp := dir + ".tmp"
	if entries, err := os.ReadDir(dir); len(entries) > 0 || err != nil && !errors.Is(err, os.ErrNotExist) {
		return errors.Join(err, fmt.Errorf("%s is not empty", dir))
	}
	if err := os.RemoveAll(tmp); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tmp)) }()
	if err := durable.MkdirAll(tmp, 0o700); err != nil {
		return err
	}
	c.Dir = tmp
	if err := begin(c, from, revival); err != nil {
		return fmt.Errorf("found a cluster on %s: %w", from, err)
	}
	return durable.Replace(tmp, dir)
}

// begin makes a snapshot of the revived state, and from that what every member has.
func begin(c Config, from string, revival fsm.Revive) error {
	path := filepath.Join(c.Dir, "saved")
	save := copyFile
	if info, err := os.Stat(from); err != nil {
		return err
	} else if info.IsDir() {
		save = c.salvage
	}
	if err := save(path, from); err != nil {
		return err
	}
	state, err := fsm.Open(path)
	if err != nil {
		return err
	}
	err = revive(c, state, revival)
	if err := errors.Join(err, state.Close(), os.Remove(path)); err != nil {
		return err
	}
	f, err := openFiles(c)
	if err != nil {
		return err
	}
	return f.Close()
}

func revive(c Config, state *fsm.FSM, revival fsm.Revive) error {
	if err := state.Check(); err != nil {
		return fmt.Errorf("the state contradicts itself: %w", err)
	}
	err := state.View(func(s *fsm.State) error {
		revival.Chunkservers = max(revival.Chunkservers, len(s.Chunkservers()))
		revival.Time = s.Renewal(revival.Time, rand.Uint64())
		return nil
	})
	if err != nil {
		return err
	}
	for _, c := range []fsm.Command{fsm.Upgrade{Format: fsm.Format}, revival} {
		if r := state.Apply([]fsm.LogEntry{{Index: state.Applied() + 1, Data: fsm.Encode(c)}})[0]; r.Err != nil {
			return r.Err
		}
	}
	store, err := openSnapshots(c, 1)
	if err != nil {
		return err
	}
	_, transport := raft.NewInmemTransport("") // to encode addresses
	self, _ := find(c.Servers, c.ID)
	alone := raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(self.ID), Address: raft.ServerAddress(self.Raft)}}}
	sink, err := store.Create(1, state.Applied(), 1, alone, state.Applied(), transport)
	if err != nil {
		return err
	}
	if _, err := state.WriteTo(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// salvage writes all that the member with a directory knows to a new file: what it has
// applied, and what it has received besides, as that may have been acknowledged. The member
// could go on as if nothing had happened. salvage refuses while another member answers, as the
// cluster may not be lost.
func (c Config) salvage(path, dir string) (err error) {
	c.Dir = dir
	if _, err := os.Stat(statePath(c)); err != nil {
		return err // nothing is to be made here
	}
	f, err := openFiles(c)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := f.alone(c); err != nil {
		return err
	}
	saved, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(f.state.Backup(saved), saved.Close()); err != nil {
		return err
	}
	state, err := fsm.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.replay(state), state.Close())
}

// alone refuses if any other member that the log names can be reached.
func (f *files) alone(c Config) error {
	_, transport := raft.NewInmemTransport("")
	members, err := raft.GetConfiguration(c.raft(nil), &machine{state: f.state, disk: f.disk}, f.disk, f.disk, f.snapshots, transport)
	if err != nil {
		return fmt.Errorf("read who is a member: %w", err)
	}
	for _, m := range members.Servers {
		if string(m.ID) == c.ID {
			continue
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		conn, err := c.Dial(ctx, string(m.Address))
		cancel()
		if err == nil {
			conn.Close()
			return fmt.Errorf("server %s answers at %s: this is for when all others are lost; if they are, stop what runs there", m.ID, m.Address)
		}
	}
	return nil
}

// replay applies everything in the log to a copy of the state.
func (f *files) replay(state *fsm.FSM) error {
	first, err := f.disk.FirstIndex()
	if err != nil {
		return err
	}
	last, err := f.disk.LastIndex()
	if err != nil {
		return err
	}
	m := machine{state: state, disk: f.disk}
	for i := max(first, state.Applied()+1); i <= last; i++ {
		var entry raft.Log
		if err := f.disk.GetLog(i, &entry); err != nil {
			return fmt.Errorf("read entry %d of the log: %w", i, err)
		}
		m.Apply(&entry)
	}
	return f.disk.err() // also if the last one could not be carried out
}

func copyFile(to, from string) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	target, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(target, source)
	return errors.Join(err, target.Sync(), target.Close())
}

// Backup writes a copy of the state that includes everything answered before
// the call. Its own errors are those of Read.
func (n *Node) Backup(ctx context.Context, w io.Writer) error {
	if err := n.barrier(ctx); err != nil {
		return fmt.Errorf("back up: %w", err)
	}
	return n.state.Backup(w)
}

// revived is when the cluster was last made to go on by Found, as far as this
// member knows.
func (n *Node) revived() (time uint64) {
	n.look(func(s *fsm.State) { time = s.Revived() })
	return time
}
