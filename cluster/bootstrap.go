package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/flock"
)

// restoreDir is where Bootstrap builds a member's files. It is inside the member's directory, which
// may be a mount point.
const restoreDir = "restore.tmp"

// Bootstrap creates the directory of a single-member cluster that resumes from a backup, or from
// the directory of a stopped member that is the only survivor. That state may be outdated; see
// [fsm.Revive]. Bootstrap corrects revival.Time if it is too low, and raises revival.Chunkservers
// to the number in the state.
//
// The new directory must be empty or missing. Moving raft.db into it is the commit point. Until then
// no member starts there, and Bootstrap can be repeated.
func Bootstrap(c Config, from string, revival fsm.Revive) error {
	return Restore{Member: c, Source: from, Chunkservers: revival.Chunkservers}.bootstrap(from, revival)
}

func (r Restore) bootstrap(from string, revival fsm.Revive) (err error) {
	c := r.Member
	if err := c.Validate(); err != nil {
		return err
	}
	c = c.withDefaults()
	c.beforeEntry = r.BeforeEntry
	dir := filepath.Clean(c.Dir)
	if _, missing := os.Lstat(dir); errors.Is(missing, fs.ErrNotExist) {
		defer func() {
			if err != nil {
				_ = os.Remove(dir) // only if it is empty
			}
		}()
	}
	lock, err := claimEmpty(dir)
	if err != nil {
		return err
	}
	defer flock.Close(lock)
	c.Dir = filepath.Join(dir, restoreDir)
	if err := durable.MkdirAll(c.Dir, 0o700); err != nil {
		return err
	}
	source, err := begin(c, from, revival)
	if err != nil {
		return errors.Join(fmt.Errorf("restore a cluster from %s: %w", from, err), os.RemoveAll(c.Dir))
	}
	if err := r.writeRecord(c.Dir, source); err != nil {
		return errors.Join(err, os.RemoveAll(c.Dir))
	}
	for _, name := range []string{recordFile, "snapshots", "raft.db", "fsm.db"} { // a member rebuilds a missing fsm.db
		if err := durable.Replace(filepath.Join(c.Dir, name), filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return os.RemoveAll(c.Dir)
}

// claimEmpty creates and locks dir, and removes the files of an interrupted Bootstrap. It fails if
// dir has other content.
func claimEmpty(dir string) (_ *os.File, err error) {
	lock, err := lockForRestore(dir)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			flock.Close(lock)
		}
	}()
	names, err := lock.Readdirnames(0)
	if err != nil {
		return nil, err
	}
	leftovers := []string{recordFile}
	if slices.Contains(names, restoreDir) {
		leftovers = []string{recordFile, "snapshots", restoreDir} // in the order of removal
	}
	for _, name := range names {
		if !belongsToNoMember(name) && !slices.Contains(leftovers, name) {
			return nil, fmt.Errorf("%s is not empty: move its content, such as %q, elsewhere, or choose another directory", dir, name)
		}
	}
	for _, name := range leftovers {
		if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
			return nil, err
		}
	}
	return lock, nil
}

// lockForRestore creates and locks dir.
func lockForRestore(dir string) (*os.File, error) {
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	lock, err := os.Open(dir)
	if err != nil {
		return nil, err
	}

	if err := flock.Try(lock); err != nil {
		lock.Close()
		return nil, fmt.Errorf("lock %s, which another restore may be using: %w", dir, err)
	}
	return lock, nil
}

// belongsToNoMember reports whether a directory with this entry still counts as empty. A server that refuses to start
// leaves its lock file.
func belongsToNoMember(name string) bool { return name == "lost+found" || name == "process.lock" }

// checkRestoreComplete returns an error if a Bootstrap in dir has not reached its commit point.
func checkRestoreComplete(dir string) error {
	if _, err := os.Stat(filepath.Join(dir, restoreDir)); err != nil {
		return nil
	}
	_, err := os.Stat(filepath.Join(dir, "raft.db"))
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("a restore into this directory has not finished: repeat localsnap cluster restore, or empty the directory")
	}
	return err
}

// begin revives the saved state, stores it as a Raft snapshot, and creates the member's files from
// that. It returns the description of the saved state.
func begin(c Config, from string, revival fsm.Revive) (source RestoredState, _ error) {
	state, err := c.openSource(from)
	if err != nil {
		return source, err
	}
	source, err = revive(state, revival)
	if err == nil {
		err = moveToSnapshot(c, state)
	}
	if err := errors.Join(err, state.Discard()); err != nil {
		return source, err
	}

	c.beforeEntry = 0 // the new member has a log of its own
	f, err := openFiles(c)
	if err != nil {
		return source, err
	}
	return source, f.Close()
}

// openSource loads the state of a backup, or of a survivor's directory. The caller must discard it.
func (c Config) openSource(from string) (*fsm.FSM, error) {
	info, err := os.Stat(from)
	if err != nil {
		return nil, err
	}
	if !info.IsDir() && c.beforeEntry != 0 {
		return nil, errors.New("a backup has no log, so its restore cannot end before an entry: name a server's directory")
	}
	if !info.IsDir() {
		return openBackup(from)
	}

	path := filepath.Join(c.Dir, "saved")
	defer os.Remove(path) // only to free its space early: Bootstrap removes c.Dir
	if err := c.saveSurvivor(path, from); err != nil {
		return nil, err
	}
	return openBackup(path)
}

// revive upgrades and revives a saved state, and returns its description from before that.
func revive(state *fsm.FSM, revival fsm.Revive) (source RestoredState, _ error) {
	if err := state.Check(); err != nil {
		return source, fmt.Errorf("the state is inconsistent: %w", err)
	}
	debug.FreeOSMemory() // the check and the revival each need a heap as large as the state

	err := state.View(func(s *fsm.State) error {
		if len(s.Pools()) == 0 {
			return errors.New("the cluster never had enough drives for a pool, so it has no data to recover: create a new cluster instead")
		}
		revival.Chunkservers = max(revival.Chunkservers, len(s.Chunkservers()))
		source = RestoredState{Format: s.Format(), LastChange: s.LastChange(), Servers: serversOfNodes(s)}
		revival.Restore, revival.Source = true, source.LastChange
		revival.Now = uint64(time.Now().UnixMicro())
		revival.Time = s.Renewal(revival.Time, rand.Uint64())
		return nil
	})
	if err != nil {
		return source, err
	}
	for _, c := range []fsm.Command{fsm.Upgrade{Format: fsm.Format}, revival} {
		if r := state.Apply([]fsm.LogEntry{{Index: state.Applied() + 1, Data: fsm.Encode(c, fsm.Format)}})[0]; r.Err != nil {
			return source, r.Err
		}
	}
	debug.FreeOSMemory()
	return source, nil
}

// serversOfNodes returns the API addresses of the nodes that have reported a metadata server, and are not retired.
func serversOfNodes(s *fsm.State) (addresses []string) {
	for _, n := range s.NodeRecords() {
		if n.Server != "" && !n.Retired() {
			addresses = append(addresses, n.Address)
		}
	}
	return addresses
}

// moveToSnapshot stores a state as the member's first Raft snapshot. It discards the state before that snapshot is
// verified, so that only one of them is in memory.
func moveToSnapshot(c Config, state *fsm.FSM) error {
	store, err := openSnapshots(c, newCopyRoom())
	if err != nil {
		return err
	}
	self, _ := find(c.Servers, c.ID)
	alone := raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(self.ID), Address: raft.ServerAddress(self.Raft)}}}
	sink, err := store.Create(1, state.Applied(), 1, alone, state.Applied(), nil)
	if err != nil {
		return err
	}
	_, err = state.WriteTo(sink)
	if err := errors.Join(err, state.Discard()); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// saveSurvivor writes the state of the member in dir to a new file. It includes entries that the member
// received but did not apply, because they may have been acknowledged. The member remains usable.
// saveSurvivor fails while another member responds, because the cluster may not be lost.
func (c Config) saveSurvivor(path, dir string) (err error) {
	c.Dir = dir
	if _, err := os.Stat(statePath(c)); err != nil {
		return err // openFiles must not create a new member
	}
	f, err := openFiles(c)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := f.checkNoMemberReachable(c); err != nil {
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
	if err := errors.Join(f.asBug(c, f.replayAll(state)), state.Close()); err != nil {
		return err
	}

	if c.beforeEntry != 0 {
		return f.checkFails(path, c.beforeEntry)
	}
	return nil
}

// checkNoMemberReachable returns an error if any other member in the log is reachable.
func (f *files) checkNoMemberReachable(c Config) error {
	members, err := f.members(c)
	if err != nil {
		return err
	}
	isSelf := func(m raft.Server) bool { return string(m.ID) == c.ID }
	return c.checkUnreachable(slices.DeleteFunc(members, isSelf))
}

// members returns the newest membership in the log of a member that does not run.
func (f *files) members(c Config) ([]raft.Server, error) {
	_, transport := raft.NewInmemTransport("")
	members, err := raft.GetConfiguration(c.raft(nil), &machine{state: f.state, disk: f.disk}, f.disk, f.disk, f.snapshots, transport)
	if err != nil {
		return nil, fmt.Errorf("read the membership: %w", err)
	}
	return members.Servers, nil
}

// A RespondsError refuses a restore, because a member of the source's cluster accepts connections at its Raft address.
type RespondsError struct{ ID, Address string }

func (e *RespondsError) Error() string {
	return fmt.Sprintf("server %s responds at %s: a restore requires that all other servers are lost; if they are, stop the process at that address", e.ID, e.Address)
}

// checkUnreachable returns a *RespondsError if one of the members accepts a connection.
func (c Config) checkUnreachable(members []raft.Server) error {
	for _, m := range members {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		conn, err := c.Dial(ctx, string(m.Address))
		cancel()
		if err == nil {
			conn.Close()
			return &RespondsError{ID: string(m.ID), Address: string(m.Address)}
		}
	}
	return nil
}

// replayAll applies the entire log to a copy of the state.
func (f *files) replayAll(state *fsm.FSM) error {
	first, err := f.disk.FirstIndex()
	if err != nil {
		return err
	}
	last, err := f.disk.LastIndex()
	if err != nil {
		return err
	}
	return f.replay(state, max(first, state.Applied()+1), last)
}

// openBackup loads a backup. It unpacks one that is compressed, as those of the API and the web UI are.
func openBackup(path string) (*fsm.FSM, error) {
	source, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer source.Close()

	content, err := fsm.Unpack(source)
	if err != nil {
		return nil, fmt.Errorf("unpack %s: %w", path, err)
	}

	state, err := fsm.OpenBackup("the metadata backup", content)
	if errors.Is(err, fsm.ErrUnsealed) {
		return nil, fmt.Errorf("read %s: %w: use another copy, or an older backup", path, err)
	}
	return state, err
}

// copyFile creates and syncs a copy of a file.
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
	_, err = io.Copy(durable.Paced(target), source)
	return errors.Join(err, target.Sync(), target.Close())
}

// revived returns the Time of the last revival in this member's state; see [fsm.State.Revived].
func (n *Node) revived() (time uint64) {
	n.view(func(s *fsm.State) { time = s.Revived() })
	return time
}
