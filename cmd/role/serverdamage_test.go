package role

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A server whose state is damaged again after each rebuild gives up, and leaves the reason for doctor.
func TestServerDoesNotRestartForever(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	failures := make(chan error, maxRestarts+1)
	for range cap(failures) {
		failures <- errors.Join(cluster.ErrRestart, chunk.ErrDamaged)
	}
	s := newNode(t, "m1", 0).Server
	s.failures = failures

	if err := s.Run(ctx); !errors.As(err, new(*cluster.DamageError)) || len(failures) > 0 {
		t.Fatalf("the server ends with %v, and %d failures early", err, len(failures))
	}
	if d := ServerDamage(s.Dir); d == nil || d.File != filepath.Join(s.Dir, "fsm.db") {
		t.Errorf("the server has left %+v", d)
	}
}

// While its server is damaged, a node serves I/O and reports the damage. The report ends with the fault.
func TestNodeSurvivesDamagedServer(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	n, failures := newNode(t, "m1", 3), make(chan error)
	n.Bootstrap, n.Server.failures = true, failures
	runNode(t, n)
	remote := openExport(ctx, t, n)
	write := func() {
		t.Helper()
		if err := remote.WriteAt(ctx, make([]byte, 4096), 0); err != nil {
			t.Fatal(err)
		}
	}
	write()

	log := filepath.Join(n.Server.Dir, "raft.db")
	var damage *client.ServerDamage
	polltest.Await(t, "the report", func() bool {
		select {
		case failures <- &cluster.DamageError{Path: log, Err: syscall.EIO}:
		default:
		}
		damage = NodeDamage(ctx, n.Dir)
		return damage != nil
	})
	if damage.Server != "m1" || damage.File != log {
		t.Errorf("the node reports %+v", damage)
	}
	write()
	polltest.Await(t, "the server to return", func() bool { return NodeDamage(ctx, n.Dir) == nil })
}

// A directory that hangs is reported for as long as it does, and does not keep the node from stopping.
func TestServerDirectoryHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, disk := &Node{Server: &Server{ID: "m1", Dir: "/server"}}, make(chan error)
		var result error
		server := newSupervisor(slog.New(slog.DiscardHandler), "server", n.Server.Dir, func(context.Context, attempt) error {
			result = n.serverDamage.watch(n.Server, func() error { return <-disk })
			return result
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		if err := n.superviseServer(ctx, server); !errors.Is(err, errAbandoned) {
			t.Errorf("the node stops with %v", err)
		}
		if d := n.serverDamage.current(); d == nil || d.File != n.Server.Dir || !d.Stalled {
			t.Errorf("during the hang, the node reports %+v", d)
		}

		disk <- syscall.EIO
		synctest.Wait()
		if d := n.serverDamage.current(); d != nil || !errors.As(result, new(*cluster.DamageError)) {
			t.Errorf("after the hang, the node reports %+v, and the operation returns %v", d, result)
		}
	})
}
