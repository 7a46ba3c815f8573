package setup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer/agent"
	"github.com/localsnap/localsnap/internal/quote"
)

// A Restore makes a node's metadata server the only member of a restored cluster.
type Restore struct {
	// Request names the source and the flags. Its Source is empty for the server's own directory. Its Member is ignored.
	Request cluster.Restore

	// Create builds the new server's files in r.Member.Dir, with all checks of localsnap cluster restore.
	Create func(ctx context.Context, r cluster.Restore) error
	// MayAsk returns an error if Confirm could not get an answer.
	MayAsk func() error
	// Confirm asks whether to continue from a source.
	Confirm func(context.Context, cluster.RestoredState) error

	// hasLateDrive is set if the server has the same restore, but that has resumed without a drive that is back.
	hasLateDrive bool
}

// A RestoreResult describes a restore whose server leads.
type RestoreResult struct {
	cluster.RestoredState
	Repeated bool   // the restore had been complete before
	Aside    string // the directory to which this call has moved the server's old files, if it has
}

// Restore performs a restore, unless the server already has the same one and waits for its acceptance. Even then it
// restores again if a drive has come back too late, because only a new restore can continue from that drive's writes.
func (s *Server) Restore(ctx context.Context, r Restore) (result RestoreResult, err error) {
	if err := s.open(); err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, s.files.Close()) }()
	r.Request.Member = s.member(s.dir())
	if isSameFile(r.Request.Source, s.dir()) {
		r.Request.Source = ""
	}

	leads, err := s.checkNoAcceptedLeader(ctx, s.ownClient())
	if err != nil {
		return result, err
	}
	if leads && r.Request.Repeats() {
		known, late, err := s.countDrives(ctx)
		if err != nil {
			return result, err
		}
		r.hasLateDrive, r.Request.Seen = late > 0, known+late
		if !r.hasLateDrive {
			result.Repeated = true
			result.RestoredState, err = r.Request.Restored()
			return result, err
		}
	}
	if err := s.checkAlone(ctx); err != nil {
		return result, err
	}

	if result, err = s.restoreFiles(ctx, r); err != nil {
		return result, s.resume(ctx, err)
	}
	if result.RestoredState, err = r.Request.Restored(); err != nil {
		return result, err
	}
	return result, s.start(ctx)
}

// countDrives returns the numbers of the drives that the server's cluster knows, and of those that it rejects because
// it has resumed without them.
func (s *Server) countDrives(ctx context.Context) (known, late int, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	reply, err := s.ownClient().ListChunkservers(ctx, client.ListChunkserversRequest{})
	if err != nil {
		return 0, 0, fmt.Errorf("ask the leader for the drives that it rejects: %w", err)
	}
	return len(reply.Chunkservers), doctor.CountLate(reply.Strangers), nil
}

// restoreFiles leaves the node stopped, with the restored files in its server's directory.
func (s *Server) restoreFiles(ctx context.Context, r Restore) (result RestoreResult, err error) {
	if result.Aside, err = s.finishInterrupted(ctx); err != nil {
		return result, err
	}

	if !r.hasLateDrive && r.Request.Repeats() {
		if err := s.stop(ctx); err != nil {
			return result, err
		}
		if r.Request.AwaitsAcceptance() {
			result.Repeated = result.Aside == ""
			return result, nil
		}
	}

	if err := s.stageRestore(ctx, r); err != nil {
		return result, err
	}
	if err := s.stop(ctx); err != nil {
		return result, err
	}
	if err := agent.Forget(s.Node.Dir); err != nil {
		return result, fmt.Errorf("delete this node's settings of the cluster's address: %w", err)
	}
	result.Aside, err = s.replaceFiles()
	return result, err
}

// stageRestore builds the new files beside the old ones, and asks the operator. It stops the node only if the
// source is a directory.
func (s *Server) stageRestore(ctx context.Context, r Restore) (err error) {
	request := r.Request
	if request.Source == "" {
		request.Source = s.dir()
		if !hasMetadata(s.dir()) {
			return fmt.Errorf("%s has no metadata: run this command on a machine whose server has some, or name a backup of the metadata", quote.Word(s.dir()))
		}
	}
	source, err := os.Stat(request.Source)
	if err != nil {
		return err
	}

	if source.IsDir() {
		if err := r.MayAsk(); err != nil {
			return err
		}
		if err := s.stop(ctx); err != nil {
			return err
		}
	}

	if request.Member.Dir, err = s.files.Stage(); err != nil {
		return err
	}
	if err := r.Create(ctx, request); err != nil {
		return adviseStop(err)
	}
	restored, err := request.Restored()
	if err != nil {
		return err
	}

	s.addOthers(restored.Servers)
	if err := s.checkAlone(ctx); err != nil {
		return err
	}
	if err := r.Confirm(ctx, restored); err != nil {
		return err
	}

	// A lost server may have returned while the question waited.
	if _, err := s.checkNoAcceptedLeader(ctx, s.ownClient()); err != nil {
		return err
	}
	return s.checkAlone(ctx)
}

// hasMetadata reports whether a server's directory has, or may have, a file that a restore can read.
func hasMetadata(dir string) bool {
	for _, name := range []string{"raft.db", "fsm.db", "snapshots"} {
		if _, err := os.Stat(filepath.Join(dir, name)); !errors.Is(err, os.ErrNotExist) {
			return true
		}
	}
	return false
}

func isSameFile(a, b string) bool {
	first, _ := os.Stat(a) // SameFile is false for nil
	second, _ := os.Stat(b)
	return os.SameFile(first, second)
}
