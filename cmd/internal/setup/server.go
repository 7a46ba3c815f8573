package setup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A Server is the metadata server of this machine's node, for one call of [Server.Restore] or [Server.Rejoin].
// Both replace its files, and can be killed at any step: see [cluster.Replacement].
type Server struct {
	Node    *role.Node // as node.conf describes it, with its Identity
	Service Service
	Timeout time.Duration // for the leader, and then for the server that was started

	files  *cluster.Replacement
	others []address.Server // all other servers that this machine knows of

	// undoStop is set while the node is stopped only because of this command, and its server has its old files.
	undoStop bool
}

func (s *Server) id() string { return s.Node.Server.ID }

func (s *Server) dir() string { return s.Node.Server.Dir }

func (s *Server) self() address.Member { return s.Node.Server.Members[0] }

func (s *Server) isSelf(member client.Server) bool { return member.ID == s.id() }

// member returns the configuration of this server as the only member, with its files in dir.
func (s *Server) member(dir string) cluster.Config {
	return cluster.Config{ID: s.id(), Dir: dir, Servers: []cluster.Server{s.self().Server()}, Log: slog.New(slog.DiscardHandler)}
}

// open locks the server's directory, and collects the addresses of the other servers. The caller must close s.files.
func (s *Server) open() (err error) {
	if _, err := os.ReadDir(s.Node.Dir); err != nil {
		return fmt.Errorf("run this command as root, on a node that has been started before: %w", err)
	}
	if err := s.Node.CheckServerMounted(); err != nil {
		return err
	}
	if s.files, err = cluster.OpenReplacement(s.dir()); err != nil {
		return err
	}

	s.addOthers(address.Texts(slices.Concat(role.LearnedServers(s.Node.Dir), s.Node.Servers)))
	earlier, _ := cluster.Restore{Member: s.member(s.dir())}.Restored() // empty unless a restore has created the directory
	s.addOthers(earlier.Servers)
	return nil
}

func (s *Server) stop(ctx context.Context) error {
	if !s.Service.Stopped(ctx) {
		s.undoStop = true
	}
	return s.Service.Stop(ctx)
}

// resume starts the node again after a failure, if this command has stopped it in vain. It returns the failure.
// A node that was stopped before stays so, because the operator may have stopped it to prevent a second cluster.
func (s *Server) resume(ctx context.Context, failure error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.Timeout) // the failure may be Ctrl-C
	defer cancel()
	switch {
	case s.undoStop:
	case s.Service.Stopped(ctx):
		return fmt.Errorf("%w\nThe node stays stopped", failure)
	default:
		return failure
	}

	if err := errors.Join(s.giveFilesToNode(), s.Service.Start(ctx)); err != nil {
		return fmt.Errorf("%w; the node could not be started again: %w", failure, err)
	}
	return failure
}

// finishInterrupted completes the replacement that an earlier command has committed, if there is one. It returns
// the directory with the old files, or "".
func (s *Server) finishInterrupted(ctx context.Context) (aside string, err error) {
	if !s.files.Committed() {
		return "", nil
	}
	if err := s.stop(ctx); err != nil {
		return "", err
	}
	return s.replaceFiles()
}

// replaceFiles puts the staged files in the place of the stopped server's. It returns the directory with the old files, or "".
func (s *Server) replaceFiles() (aside string, err error) {
	claimed, err := role.Claim(s.dir())
	if err != nil {
		return "", err
	}
	defer claimed.Release()

	if !s.files.Committed() {
		if err := s.files.Commit(time.Now()); err != nil {
			return "", err
		}
	}
	s.undoStop = false

	if aside, err = s.files.Finish(); err != nil {
		return "", fmt.Errorf("replace the server's files: %w; repeat the command", err)
	}
	return aside, nil
}

// start starts the node, and waits until a leader lists its server as a voter.
func (s *Server) start(ctx context.Context) error {
	if err := s.giveFilesToNode(); err != nil {
		return err
	}
	if err := s.Service.Start(ctx); err != nil {
		return fmt.Errorf("the server's files are ready, but %w; see journalctl -u %s", err, Unit)
	}

	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	own := s.ownClient()
	votes := func(m client.Server) bool { return s.isSelf(m) && m.Role != client.ServerJoining }
	err := sleep.Until(ctx, pollPeriod, func() (bool, error) {
		reply, _ := own.ListServers(ctx, client.ListServersRequest{})
		return slices.ContainsFunc(reply.Servers, votes), nil
	})
	if err != nil {
		return fmt.Errorf("the node runs with its new files, but server %s does not work yet: %w; it keeps trying, see journalctl -u %s", s.id(), err, Unit)
	}
	return nil
}

// giveFilesToNode gives the files that this command has created as root to the owner of the node's own directory.
func (s *Server) giveFilesToNode() error {
	info, err := os.Stat(s.Node.Dir)
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	if int(owner.Uid) == os.Geteuid() {
		return nil
	}
	return errors.Join(chownAll(s.dir(), owner), chownAll(s.Node.Dir, owner))
}

// chownAll changes the owner of dir and its content. It follows no link, because the node's user can create them.
// It skips lost+found, whose files may be damaged.
func chownAll(dir string, owner *syscall.Stat_t) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()

	return fs.WalkDir(root.FS(), ".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case path == "lost+found" && entry.IsDir():
			return fs.SkipDir
		}
		return root.Lchown(path, int(owner.Uid), int(owner.Gid))
	})
}
