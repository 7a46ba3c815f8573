package role

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// hangTimeout is how long a few file operations in a server's directory may take before its disk counts as hanging.
	hangTimeout = 10 * time.Second
	// announcePeriod is the interval at which a damaged server repeats its announcement, because the other
	// servers keep it only in memory.
	announcePeriod = time.Second
	// damageFile, in the directory of a separate server, tells doctor why the process has exited. The server never reads it.
	damageFile = "damage.json"
)

// A damageRecord holds the damage that keeps a server from running. In a node, it outlives the server's restarts.
type damageRecord struct {
	found   atomic.Pointer[inventory.ServerDamage] // the latest since the server last opened its directory
	hanging atomic.Pointer[inventory.ServerDamage] // set while a file operation is overdue
}

// current returns the damage, or nil.
func (r *damageRecord) current() *inventory.ServerDamage {
	return cmp.Or(r.found.Load(), r.hanging.Load())
}

// note records the error of server s, if it means damage. Another error leaves the record unchanged, because
// damage can cause it: a write that still hangs keeps the log locked.
func (r *damageRecord) note(s *Server, err error) {
	if damage := cluster.Diagnose(s.member(), err); damage != nil {
		r.found.Store(damage)
	}
}

// watch runs op, which uses the directory of s, and records damage for as long as op is overdue. It does not
// abandon op, because each retry would then block another thread. An I/O error becomes a *cluster.DamageError.
func (r *damageRecord) watch(s *Server, op func() error) error {
	recorded := make(chan struct{})
	overdue := time.AfterFunc(hangTimeout, func() {
		defer close(recorded)
		hang := &cluster.DamageError{Path: s.Dir, Err: inventory.StallError{Limit: hangTimeout}}
		r.hanging.Store(cluster.Diagnose(s.member(), hang))
	})
	err := op()
	if !overdue.Stop() {
		<-recorded
		r.hanging.Store(nil)
	}

	// File systems report their own corruption as EUCLEAN or EBADMSG.
	for _, fault := range []error{syscall.EIO, syscall.EUCLEAN, syscall.EBADMSG} {
		if errors.Is(err, fault) {
			return &cluster.DamageError{Path: s.Dir, Err: err}
		}
	}
	return err
}

// announce sends the damage, if there is any, to the servers that member knows.
func (r *damageRecord) announce(ctx context.Context, member func() cluster.Config) {
	if damage := r.current(); damage != nil {
		cluster.AnnounceDamage(ctx, member(), *damage)
	}
}

// announcePeriodically calls announce until ctx ends.
func (r *damageRecord) announcePeriodically(ctx context.Context, member func() cluster.Config) {
	for sleep.For(ctx, sleep.UntilNext(announcePeriod)) == nil {
		r.announce(ctx, member)
	}
}

// save writes the damage, if there is any, to damageFile.
func (r *damageRecord) save() {
	if damage := r.current(); damage != nil {
		text, _ := json.Marshal(damage)                                      // it has only plain values
		_ = os.WriteFile(filepath.Join(damage.Dir, damageFile), text, 0o600) // if the disk has failed, only the log has the error
	}
}

// askVotersIfBug completes the error of a start that a log entry has failed. doctor advises a restore only if all voters
// have stopped at that entry, and no other process could tell it.
func (s *Server) askVotersIfBug(ctx context.Context, member cluster.Config, err error) {
	bug, isBug := errors.AsType[*cluster.BugError](err)
	if !isBug {
		return
	}
	hangUp(s.api, s.control) // so that no client waits for this server meanwhile

	self, _ := s.Self()
	raft, err := s.network.listenOnPaths(bindAddress(self.At.Raft(), s.AllAddresses))
	if err != nil {
		s.log.Warn("cannot ask the other servers whether they have stopped too", "err", err)
		return
	}
	member.Listener = s.Identity.Listen(raft, identity.Server)
	bug.AskVoters(ctx, member)
}

// announcer returns the configuration with which the node announces the damage of its server.
func (n *Node) announcer() cluster.Config {
	config := n.Server.member()
	config.Near, config.Dial = raftAddresses(n.servers()[1:]), n.network().dialer(n.Identity, identity.Server)
	return config
}

func raftAddresses(servers []address.Server) (all []string) {
	for _, at := range servers {
		all = append(all, at.Raft().String())
	}
	return all
}

// NodeDamage returns the damage that has stopped the server of the Node that runs in dir, or nil if none is known.
func NodeDamage(ctx context.Context, dir string) *client.ServerDamage {
	damage, _ := inspect[*client.ServerDamage](ctx, dir, pathDamage) // nil if the node is stopped
	return damage
}

// ServerDamage returns the damage with which the separate Server in dir has exited, or nil if none is known.
func ServerDamage(dir string) *client.ServerDamage {
	var damage client.ServerDamage
	text, err := os.ReadFile(filepath.Join(dir, damageFile))
	if err != nil || json.Unmarshal(text, &damage) != nil {
		return nil
	}

	// A directory that was moved aside must not accuse the server that has replaced it.
	given, _ := os.Stat(dir)
	named, _ := os.Stat(damage.Dir)
	if !os.SameFile(given, named) {
		return nil
	}
	return &damage
}

// watchFiles lets a member report its deleted files until ctx ends. A disk that hangs does not keep the server from stopping.
func watchFiles(ctx context.Context, member *cluster.Node) {
	_ = unlessStuck(ctx, time.Second, func(ctx context.Context) error {
		member.WatchFiles(ctx)
		return nil
	})
}

// errAbandoned means that a task was left behind, because a system call cannot be canceled.
var errAbandoned = errors.New("it has not stopped in time, probably because its disk hangs")

// unlessStuck returns the result of run, or errAbandoned if run continues for longer than grace after ctx has ended.
func unlessStuck(ctx context.Context, grace time.Duration, run func(context.Context) error) error {
	result := make(chan error, 1)
	go func() { result <- run(ctx) }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	}

	select {
	case err := <-result:
		return err
	case <-time.After(grace):
		return errAbandoned
	}
}
